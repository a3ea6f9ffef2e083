#!/bin/sh
# Boots systemd as the first process of new namespaces. Usage: boot.sh HOST_DIRECTORY LOWER_LAYERS
set -eu
test $$ -eq 1
mount -t overlay overlay -o "lowerdir=$2,upperdir=$1/upper,workdir=$1/work" "$1/root"
cd "$1/root"
mkdir -p disks .old
mount --bind "$1/disks" disks
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys # the kernel's settings belong to the real machine
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs dev
mount -t tmpfs -o mode=755 tmpfs run
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev/
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
pivot_root . .old
umount -l /.old
mount --make-rshared / # otherwise a service does not see later mounts
exec env -i container=other setpriv --bounding-set -sys_module,-sys_time,-sys_rawio,-sys_boot,-syslog \
    /lib/systemd/systemd
