# begin-write PATH: creates an empty file beside PATH and prints its name, for the guest agent.
. ./part.sh
printf %s "$part"
