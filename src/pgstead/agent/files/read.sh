# read PROGRAM PATH...: runs PROGRAM, the text of read.py, unless all files are missing.
#
# A new host may have no Python, and a machine that boots is asked often.
program=$1
shift
for path; do [ ! -f "$path" ] || exec python3 -IS -c "$program" "$@"; done
for path; do echo -; done
