# Functions for the tests that boot Debian in an emulator without a network device. Call them from the repository root.
# shellcheck shell=bash

# Unpacks the guest's file system into `root`, which is removed at exit.
create_guest() {
    local base=target/boot/guest.tar
    mkdir -p target/boot
    if [ ! -f $base ]; then
        mmdebstrap --quiet --variant=essential --format=tar \
            --include=linux-image-cloud-amd64,systemd-sysv,dbus,udev,procps,passwd,mount,iproute2,python3-kazoo bookworm $base.new
        mv $base.new $base
    fi
    work=$(mktemp -d target/boot/run.XXXXXX)
    trap 'rm -rf "$work"' EXIT
    root=$work/root
    mkdir "$root"
    tar -xf $base -C "$root"
}

# Copies the tests and the manual to /checkout, and the Python packages of the interop tests to /packages.
add_interop_tests() {
    mkdir -p "$root/checkout/target"
    git ls-files --cached --others --exclude-standard tests docs packaging/tests | tar -c -T - | tar -x -C "$root/checkout"
    cp -a target/interop-venv/lib/python3*/site-packages "$root/packages"
}

# The guest's clock counts its instructions, so that timeouts hold however slow the emulation is.
# shellcheck disable=SC2034 # for the callers of run_in_guest
one_cpu=(-accel tcg -smp 1 -icount shift=0)

# run_in_guest COMMAND QEMU_OPTION...: boots, runs COMMAND as a service, and prints its output. Fails unless it prints the line "fine".
run_in_guest() {
    cat >"$root/etc/systemd/system/check.service" <<END
[Unit]
Requires=multi-user.target
After=multi-user.target
SuccessAction=poweroff-force
FailureAction=poweroff-force

[Service]
Type=oneshot
Environment=PYTHONPATH=/packages PYTHONUNBUFFERED=1
ExecStart=$1
StandardOutput=tty
TTYPath=/dev/ttyS1
END
    mkfs.ext4 -q -d "$root" "$work/disk" 8G >/dev/null

    # With ERMS or FSRM, programs copy memory with an instruction that is emulated byte by byte.
    timeout 3600 qemu-system-x86_64 "${@:2}" -cpu max,-erms,-fsrm -nodefaults -nic none -display none -no-reboot \
        -drive "file=$work/disk,format=raw,if=virtio,cache=unsafe" -kernel "$root/vmlinuz" -initrd "$root/initrd.img" \
        -append "root=/dev/vda rw console=ttyS0 panic=-1 mitigations=off systemd.unit=check.service systemd.mask=serial-getty@ttyS0.service" \
        -serial "file:$work/console" -serial stdio </dev/null | tee "$work/check" || true
    grep -q '^fine' "$work/check" || { tail -n 40 "$work/console"; exit 1; }
}
