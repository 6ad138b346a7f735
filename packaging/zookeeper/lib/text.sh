# Reads files as editors on Windows save them, which `falconer` does too.
# shellcheck shell=bash

# Whether the file has a byte order mark or carriage returns.
falconer_is_windows_text() { LC_ALL=C grep -qas -e $'^\xef\xbb\xbf' -e $'^\xff\xfe' -e $'^\xfe\xff' -e $'\r$' "$1"; }

# Prints the file without either, and UTF-16 as UTF-8.
falconer_print_text() (
    set -o pipefail
    export LC_ALL=C
    decode=(cat)
    # A pipe can be read only once.
    if [[ -f $1 ]] && head -c 2 "$1" | grep -qa -e $'\xff\xfe' -e $'\xfe\xff'; then
        decode=(iconv -f UTF-16 -t UTF-8)
    fi
    "${decode[@]}" "$1" | sed -e $'1s/^\xef\xbb\xbf//' -e $'s/\r$//'
)
