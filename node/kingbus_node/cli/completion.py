"""``kingbus completion``: prints the script for shell completion."""

import click
from click.shell_completion import get_completion_class


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(context: click.Context, shell: str) -> None:
    """Print the tab completion script for SHELL.

    To enable it in every session, add a line to the startup file of your shell:

    \b
    ~/.bashrc                   source <(kingbus completion bash)
    ~/.zshrc, after compinit    source <(kingbus completion zsh)
    ~/.config/fish/config.fish  kingbus completion fish | source
    """
    found = get_completion_class(shell)
    assert found is not None  # click has these three
    click.echo(found(context.find_root().command, {}, "kingbus", "_KINGBUS_COMPLETE").source())
