# Prints root's password. As for the nodes, a byte order mark and final line endings in the Secret are no part of it.
set -eu

logs_in() { MYSQL_PWD=$1 mysql --user=root --connect-timeout=1 -e 'DO 0' 2>/dev/null; }

password=$(LC_ALL=C sed -z 's/^\xef\xbb\xbf//; s/[\r\n]*$//' "$MYSQL_ROOT_PASSWORD_FILE")

# On a server that an earlier chart has set up, the image's entrypoint has removed only the final line feeds.
untrimmed=$(cat "$MYSQL_ROOT_PASSWORD_FILE")
if [ "$untrimmed" != "$password" ] && ! logs_in "$password" && logs_in "$untrimmed"; then
    password=$untrimmed
fi
printf %s "$password"
