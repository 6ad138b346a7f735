# Chooses the data and log directories, so that both outlive the container if either does.
# shellcheck shell=bash

# Prints the root and the mount point of the file system that holds a directory.
mount_of() { findmnt --noheadings --first-only --direction backward --output FSROOT,TARGET --target "$1" 2>/dev/null || true; }

# Returns success if the directory is lost with the container: it is on the root file system, or on an anonymous volume.
is_transient() { [[ $(mount_of "$1") =~ (\ /|/[0-9a-f]{64}(/_data)?\ .*)$ ]]; }

has_files() { compgen -G "$1" >/dev/null; }

# Uses a volume that is mounted where Bitnami's or Confluent's image has its data. This image has neither directory.
adopt_other_volumes() {
    [[ $ZOO_DATA_DIR = /data && ! -f /data/myid ]] && is_transient /data || return 0
    local log
    if [[ -d /bitnami ]]; then
        ZOO_DATA_DIR=/bitnami/zookeeper/data log=/bitnami/zookeeper/data
    elif [[ -d /var/lib/zookeeper ]]; then
        ZOO_DATA_DIR=/var/lib/zookeeper/data log=/var/lib/zookeeper/log
    else
        return 0
    fi
    [[ $ZOO_DATA_LOG_DIR != /datalog ]] || ZOO_DATA_LOG_DIR=$log
}

# outlived_by DIRECTORY OTHER
outlived_by() { is_transient "$1" && ! is_transient "$2"; }

# Puts a new log beside the data if only that is on a volume. A log that is already there stays there.
choose_log_directory() {
    ! has_files "$ZOO_DATA_LOG_DIR/log.*" && ! has_files "$ZOO_DATA_LOG_DIR/version-2" || return 0
    if has_files "$ZOO_DATA_DIR/log.*" || { [[ ! -e $ZOO_DATA_DIR/superblock ]] && outlived_by "$ZOO_DATA_LOG_DIR" "$ZOO_DATA_DIR"; }; then
        ZOO_DATA_LOG_DIR=$ZOO_DATA_DIR
    fi
}

# Warns if the given zoo.cfg has only one of its two directories on a volume.
warn_about_volumes() {
    local data log
    value_of() { sed -nE "s/^\s*$1\s*=\s*(.*\S)\s*$/\1/p" "$2" | tail -n 1; }
    data=$(value_of dataDir "$1") log=$(value_of dataLogDir "$1")
    [[ -n $data && -n $log ]] || return 0
    if outlived_by "$log" "$data" || outlived_by "$data" "$log"; then
        warn "only one of $data and $log is on a volume that outlives the container. A server cannot start without both, so mount both"
    fi
}
