"""A serve process runs its module as a script, where ``__name__`` is not the module's name."""

import runpy

from kingbus_node.serve import worker


def test_logger_is_named_after_the_module_when_run_as_a_script() -> None:
    assert runpy.run_path(worker.__file__, run_name="script")["logger"].name == worker.__name__
