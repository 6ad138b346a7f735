#!/bin/sh
# Copies a continuous backup to an rclone remote, while it is being written: upload.sh DIRECTORY REMOTE
#
# The remote must be restorable whenever this is interrupted. So files go up oldest first, then the coverage from before the upload, and
# only then are the files deleted that the backup has dropped.
#
# Only an earlier copy of DIRECTORY is ever changed. If REMOTE holds anything else, such as the backup of a lost ensemble or a later state
# of this one, that is kept and the upload goes to REMOTE/since-TIME.
set -eu
export LC_ALL=C
directory=${1:?usage: upload.sh DIRECTORY REMOTE}
remote=${2:?usage: upload.sh DIRECTORY REMOTE}
case $remote in
*: | */) ;;
*) remote=$remote/ ;;
esac
files='/*.{base,changes}'
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT

# `set -e` does not apply inside a condition, so these functions exit by themselves: a failed request must not count as a difference.

# Runs `rclone lsf`. A directory that does not exist is empty.
list() {
    rclone lsf "$@" 2>"$work/errors" || [ $? = 3 ] || {
        cat "$work/errors" >&2
        exit 1
    }
}

# Writes the lines "NAME;SIZE" for the backup in $1 to the file $2, oldest first.
list_backup() {
    list "$1" --include "$files" --files-only --format ps >"$2"
    sort -o "$2" "$2" || exit
}

# Succeeds if the file $2 of the copy in $1 has the same $4 bytes at offset $3 as the local one.
has_same_bytes() {
    rclone cat "$1$2" --offset "$3" --count "$4" >"$work/their-bytes" || exit
    rclone cat "$directory/$2" --offset "$3" --count "$4" >"$work/our-bytes" || exit
    cmp -s "$work/their-bytes" "$work/our-bytes"
}

# Succeeds if the last range of the copy in $1 began at the same zxid and millisecond as a local one.
has_same_range() {
    list "$1" --include /coverage.json --files-only >"$work/found"
    [ -s "$work/found" ] || return 1
    rclone cat "${1}coverage.json" >"$work/their-coverage" || exit
    start=$(grep -o '"first":{[^}]*}' "$work/their-coverage" | tail -n 1)
    [ -n "$start" ] && grep -qF "$start" "$work/coverage.json"
}

# Succeeds if $1 holds an earlier copy of the directory. The files that the directory has dropped since are then in $work/dropped.
is_earlier_copy() {
    list_backup "$1" "$work/theirs"
    list_backup "$directory" "$work/ours"
    : >"$work/dropped"
    shared_base=
    shared_changes=
    while IFS=';' read -r name size <&3; do
        kind=${name##*.}
        our_size=$(sed -n "s/^$name;//p" "$work/ours")
        if [ -z "$our_size" ]; then
            # A backup drops only its oldest files.
            oldest=$(grep -m 1 "\.$kind;" "$work/ours") || return 1
            printf '%s\n' "$name" "$oldest" | sort -c 2>/dev/null || return 1
            echo "$name" >>"$work/dropped"
        elif [ "$kind" = base ]; then
            shared_base=$name
        elif [ "$size" -gt "$our_size" ]; then
            return 1
        elif [ "$size" -gt 0 ]; then
            shared_changes=$name
            shared_size=$size
        fi
    done 3<"$work/theirs"
    # The header of a base names its ensemble. It and each batch of changes contain a hash of all earlier transactions.
    if [ -n "$shared_base" ]; then
        has_same_bytes "$1" "$shared_base" 0 64 || return 1
    fi
    if [ -n "$shared_changes" ]; then
        count=$((shared_size < 65536 ? shared_size : 65536))
        has_same_bytes "$1" "$shared_changes" $((shared_size - count)) "$count" || return 1
    fi
    [ -n "$shared_base$shared_changes" ] || has_same_range "$1"
}

# Sets `copy` to the directory that receives the upload.
choose_copy() {
    list "$remote" --dirs-only >"$work/directories"
    for subdirectory in $(grep -x 'since-[0-9TZ]*/' "$work/directories" | sort -r) ""; do
        copy=$remote$subdirectory
        if is_earlier_copy "$copy"; then
            return
        fi
    done
    : >"$work/dropped"
    if [ -s "$work/theirs" ]; then
        subdirectory=since-$(date -u +%Y%m%dT%H%M%SZ)/
        if grep -qx "$subdirectory" "$work/directories"; then
            echo "error: $remote$subdirectory holds another backup; try again" >&2
            exit 1
        fi
        copy=$remote$subdirectory
    fi
}

# Uploads for an rclone that replaces each file atomically.
upload_directly() {
    rclone copy "$directory" "$copy" --include "$files" --check-first --order-by name --transfers 1 --local-no-check-updated
    rclone copyto "$work/coverage.json" "${copy}coverage.json" --ignore-times
}

refuse_old_rclone() {
    echo "error: cannot replace a file on $remote atomically, so the copy there stays at its earlier state." \
        "This remote may need rclone 1.63 or later (https://rclone.org/install/)" >&2
    exit 1
}

# Copies the file $1 to a temporary name, and renames it to $2. Without --no-check-dest, rclone would first delete the file of that name.
replace_file() {
    rclone copyto "$1" "$copy$2.$$.partial" --local-no-check-updated
    # OpenSSH refuses the rename of an old rclone if the name exists.
    rclone moveto "$copy$2.$$.partial" "$copy$2" --no-check-dest --retries 1 || refuse_old_rclone
}

# Uploads for an rclone that may overwrite files in place.
upload_by_renaming() {
    list "$copy" --include '/*.partial' --files-only >"$work/leftovers"
    while read -r name <&3; do
        rclone deletefile "$copy$name"
    done 3<"$work/leftovers"

    list_backup "$copy" "$work/theirs"
    list_backup "$directory" "$work/ours"
    # Files only grow, so one of the same size is up to date.
    comm -13 "$work/theirs" "$work/ours" >"$work/changed"
    while IFS=';' read -r name _ <&3; do
        replace_file "$directory/$name" "$name"
    done 3<"$work/changed"
    replace_file "$work/coverage.json" coverage.json
}

# Sets `upload` to the function with which an interruption cannot truncate a file of the copy.
choose_upload() {
    rclone backend features "$remote" >"$work/features"
    # The key PartialUploads appeared in rclone 1.63, together with uploads under a temporary name. An object store needs none. Nor does a
    # remote such as Google Drive, where a rename would leave two files of one name.
    if grep -q -e '"PartialUploads":' -e '"BucketBased": true' -e '"DuplicateFiles": true' "$work/features"; then
        upload=upload_directly
    elif grep -q '"Move": true' "$work/features"; then
        upload=upload_by_renaming
    else
        refuse_old_rclone
    fi
}

if [ ! -e "$directory/coverage.json" ]; then
    echo "error: $directory has no coverage.json. Run this where \`falconer backup --follow\` writes, once it has saved a backup" >&2
    exit 1
fi
cp "$directory/coverage.json" "$work/"
choose_upload
choose_copy
if [ "$copy" != "$remote" ]; then
    echo "warning: $remote held a backup that $directory does not continue. That backup is kept, and this one goes to $copy" >&2
fi
"$upload"
# Bases go first, because the transactions after a base can be in a file with an earlier name.
sort -t . -k 2,2 -k 1,1 -o "$work/dropped" "$work/dropped"
while read -r name <&3; do
    rclone deletefile "$copy$name"
done 3<"$work/dropped"
