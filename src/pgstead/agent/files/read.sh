# read PATH...: prints mode, owner and base64 text of each file on a line; `-` for a missing one.
for path; do
  if [ -f "$path" ]; then
    printf '%s %s\n' "$(stat -L -c '%a %U' -- "$path")" "$(base64 -w0 -- "$path")"
  else
    echo -
  fi
done
