#!/bin/bash
# Builds a Debian 12 arm64 root file system, and an initial RAM disk that mounts it, in the current directory.
set -euo pipefail
rm -rf root initrd
debootstrap --arch=arm64 --foreign --variant=minbase \
    --include=systemd-sysv,dbus,procps,busybox-static,linux-image-cloud-arm64 bookworm root > debootstrap.log
[ ! -L root/proc ] || { rm root/proc; mkdir root/proc; }
# Unpacking replaces debootstrap's second stage, which is slow under emulation.
for deb in root/var/cache/apt/archives/*.deb; do
    dpkg --fsys-tarfile "$deb" | tar -x --keep-directory-symlink -C root
    rm "$deb"
done
for name in passwd group; do cp root/usr/share/base-passwd/$name.master root/etc/$name; done
tr -d - < /proc/sys/kernel/random/uuid > root/etc/machine-id
echo guest > root/etc/hostname
echo '127.0.0.1 localhost guest' > root/etc/hosts
: > root/etc/resolv.conf
micromamba create --yes --quiet --prefix "$PWD/root/opt/python" --relocate-prefix /opt/python --always-copy \
    --platform linux-aarch64 --override-channels --channel conda-forge python=3.14
python3.14 -m compileall -q -x /test/ -s root -p / root/opt/python/lib/python3.14

cat > root/etc/systemd/system/job.service <<'END'
[Unit]
SuccessAction=poweroff
[Service]
ExecStart=-/bin/bash -c 'bash /job 2>&1 | cat > /dev/ttyAMA0'
Environment=LANG=C.UTF-8 PATH=/opt/graft/.venv/bin:/usr/sbin:/usr/bin
END

kernel=$(ls root/lib/modules)
depmod -b root "$kernel"
mkdir -p initrd/{dev,new}
cp root/bin/busybox initrd/
echo '#!/busybox sh' > initrd/init
chmod +x initrd/init
for module in $(modprobe -d root -S "$kernel" --show-depends -a virtio_mmio virtio_blk crc32c_generic ext4 |
        awk '/^insmod/ && !seen[$2]++ {print $2}'); do
    cp "$module" initrd/
    echo "/busybox insmod /${module##*/}" >> initrd/init
done
cat >> initrd/init <<'END'
/busybox mount -t devtmpfs dev /dev
/busybox mount -t ext4 /dev/vda /new
/busybox cp /job /new/job
exec /busybox switch_root /new /sbin/init
END
touch built
