#!/usr/bin/env bash
# Runs the tests that need cgroup v2, as root. If the host has no memory
# controller for version 2, they run on Debian's kernel in QEMU, without a network
# device.
#
#   e2e/memory/run.sh [TEST FLAG...]      for example: -test.run=/64MiB-tcp
set -euo pipefail
cd "$(dirname "$0")/../.."
eval "$(make -s env)"
declare -r kernel=${XDG_CACHE_HOME:-$HOME/.cache}/gowaypoint/kernel
tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
mkdir -p "$tmp"/disk/tmp "$tmp"/root/{bin,dev,disk,modules,proc,sys,tmp}
go build -o "$tmp/disk/waypoint" ./cmd/waypoint
go test -C e2e -c -tags grpcnotrace,cgroup -o "$tmp/disk/memory.test" ./memory
declare -a flags=(-test.v -test.timeout=3h "$@")

if grep -qsw memory /sys/fs/cgroup/cgroup.controllers; then
	WAYPOINT_BINARY=$tmp/disk/waypoint "$tmp/disk/memory.test" "${flags[@]}"
	exit
fi

if [ ! -d "$kernel" ] || ! command -v qemu-system-x86_64 busybox cpio >/dev/null; then
	apt-get update -q
	DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends qemu-system-x86 busybox-static cpio e2fsprogs xz-utils
	package=$(apt-cache depends linux-image-amd64 | sed -n 's/.*Depends: \(linux-image-.*\)/\1/p')
	(cd "$tmp" && apt-get download "$package" && dpkg-deb -x linux-image-*.deb kernel)
	mkdir -p "$(dirname "$kernel")"
	rm -rf "$kernel"
	mv "$tmp/kernel" "$kernel"
fi

# The modules are numbered in the order of their dependencies. A missing one is
# built in.
declare -i n=10
for module in virtio_ring virtio virtio_pci_{modern,legacy}_dev virtio_pci virtio_blk crc16 crc32c_generic mbcache jbd2 ext4; do
	n+=1
	file=$(find "$kernel" -name "$module.ko" -o -name "$module.ko.xz")
	[ -z "$file" ] || xz -dcf "$file" >"$tmp/root/modules/$n.ko"
done
cp /bin/busybox "$tmp/root/bin/"

# The binaries are on a disk so that the kernel can evict their pages. A small
# guest's own limit on socket memory would hide the container's.
cat >"$tmp/root/init" <<INIT
#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mount -t cgroup2 cgroup2 /sys/fs/cgroup
echo +memory >/sys/fs/cgroup/cgroup.subtree_control
for module in /modules/*; do insmod \$module; done
mount /dev/vda /disk
ip link set lo mtu 1500 up
ulimit -n 1048576
echo 1000000 1000000 1000000 >/proc/sys/net/ipv4/tcp_mem
uname -r
TMPDIR=/disk/tmp WAYPOINT_BINARY=/disk/waypoint GOGC=400 /disk/memory.test ${flags[*]@Q}
echo "exit status \$?"
poweroff -f
INIT
chmod +x "$tmp/root/init"
(cd "$tmp/root" && find . | cpio --quiet -o -H newc) >"$tmp/initrd"
mke2fs -q -t ext4 -O ^has_journal -E lazy_itable_init=0 -d "$tmp/disk" "$tmp/disk.img" 1G >/dev/null

# The guest's clock counts instructions, so that neither the slow emulation nor a
# busy host causes timeouts. That requires a single CPU. The peers' buffers take
# gigabytes, and a guest that runs short would evict the proxy's code.
qemu-system-x86_64 -accel tcg -icount shift=0 -rtc clock=vm -cpu qemu64,+rdrand -m 6144 \
	-nodefaults -nic none -display none -serial stdio -no-reboot \
	-kernel "$kernel"/boot/vmlinuz-* -initrd "$tmp/initrd" -drive "file=$tmp/disk.img,format=raw,if=virtio,cache=unsafe" \
	-append 'console=ttyS0 loglevel=1 panic=-1 mitigations=off nowatchdog init_on_alloc=0 no_timer_check tsc=reliable tsc_early_khz=1000000 lpj=4000000 cryptomgr.notests' \
	</dev/null | tee "$tmp/console"
grep -q '^exit status 0' "$tmp/console"
