# The preStop hook. MYSQL_ROOT_PASSWORD has root's password.
scripts=$(dirname "$0")
exec sh "$scripts/drain-hook.sh" $(MYSQL_PWD=$MYSQL_ROOT_PASSWORD sh "$scripts/root-options.sh")
