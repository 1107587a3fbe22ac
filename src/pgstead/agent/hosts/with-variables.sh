# with-variables COMMAND...: runs it with the variables that standard input begins with.
#
# Each is a line NAME=VALUE, and an empty line ends them.
while IFS= read -r line && [ -n "$line" ]; do
  export "${line?}"
done
exec "$@"
