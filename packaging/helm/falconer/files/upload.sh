#!/bin/sh
# Copies a continuous backup to an rclone remote, while it is being written: upload.sh DIRECTORY REMOTE
#
# The remote must be restorable whenever this is interrupted. So files go up oldest first, then the coverage from before the upload, and
# only then are the files deleted that the backup has dropped.
set -eu
directory=$1 remote=$2
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT

cp "$directory/coverage.json" "$work/"
rclone copy "$directory" "$remote" --include '/*.{base,changes}' --check-first --order-by name --transfers 1 --local-no-check-updated
rclone copyto "$work/coverage.json" "$remote/coverage.json" --ignore-times
rclone lsf "$remote" --include '/*.{base,changes}' --files-only >"$work/uploaded"
for file in $(sort "$work/uploaded"); do
    [ -e "$directory/$file" ] || rclone deletefile "$remote/$file"
done
