# In the guest, after the power cut: continue the runs of before.sh, and report what their last steps have read.
for name in shell task once; do mount -L $name /mnt/$name; done
mount -L server /var/lib/graft
systemctl start graft
for name in shell task once; do
    echo "RESULT $name: $(cd /mnt/$name; graft resume cut -q)"
done
for _ in $(seq 300); do [ -s /dev/shm/published ] && break; sleep 1; done
echo "RESULT server: $(cat /dev/shm/published)"
echo POWERCUT
