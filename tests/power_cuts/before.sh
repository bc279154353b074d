# In the guest: start four runs, and cut the power once the first step of each has finished.
set -e
useradd --system --home-dir /var/lib/graft graft
useradd --system --create-home graft-steps
mkdir -p /mnt/{shell,task,once} /var/lib/graft /etc/graft /etc/systemd/system/graft.service.d /srv/flow
for name in shell task once; do mount -L $name /mnt/$name; done
mount -L server /var/lib/graft
rmdir /var/lib/graft/lost+found
install -d -o graft -m 700 /var/lib/graft /etc/graft
# The kernel must not write anything back of its own accord.
sysctl -q vm.dirty_writeback_centisecs=0 vm.dirty_background_ratio=90 vm.dirty_ratio=95

# The second step of each run calls this. It returns only after the reboot.
cat > /usr/bin/hold <<'END'
#!/bin/sh
if test -e /run/first; then : > "/dev/shm/held-$1"; sleep 9999; fi
END
chmod +x /usr/bin/hold
touch /run/first

echo TARGET=staging > /mnt/shell/staging.env
cat > /mnt/shell/flow.toml <<'END'
nodes.write.run = "echo made > made.txt"
nodes.read = { needs = ["write"], run = "hold shell; echo $(cat made.txt) in $(printenv TARGET)" }
outputs.text = "${ read.out }"
END
cat > /mnt/once/flow.toml <<'END'
nodes.book = { run = "echo 42 >> ledger.txt", effect = "once" }
nodes.read = { needs = ["book"], run = "hold once; cat ledger.txt" }
outputs.text = "${ read.out }"
END
cat > /mnt/task/flow.py <<'END'
import os
from pathlib import Path
from graft import flow, task

@task
def extract() -> None:
    Path("rows.csv").write_text("1\n" * 1000)

@task
def load() -> int:
    os.system("hold task")
    return len(Path("rows.csv").read_text().splitlines())

@flow
async def etl() -> int:
    await extract()
    return await load()
END
echo staging > /srv/flow/target.conf
cat > /srv/flow/flow.toml <<'END'
nodes.hog = { run = "dd if=/dev/zero of=/dev/null bs=600M count=1 || true" }
nodes.build = { needs = ["hog"], run = "echo production > target.conf; echo built > app.js" }
nodes.publish = { needs = ["build"], run = "hold server; echo $(cat target.conf app.js) > /dev/shm/published" }
END
cat > /etc/graft/graft.toml <<'END'
node_id = "a"
discovery.founders = ["a"]
transport.listen_host = "127.0.0.1"
storage = { directory = "/var/lib/graft", quota = "256MiB" }
resources.worker_processes = 1
security.plaintext = true
END
printf '[Service]\nMemoryMax=500M\n' > /etc/systemd/system/graft.service.d/memory.conf
systemctl daemon-reload
sync

await() { for _ in $(seq 300); do [ -e "$1" ] && return; sleep 1; done; echo "no $1"; journalctl -u graft -n 30; }
# The server goes first, because a shortage of memory makes the kernel write back the files of all disks.
systemctl start graft
graft run /srv/flow/flow.toml --id cut --detach --server 127.0.0.1:7400
await /dev/shm/held-server
(cd /mnt/shell; graft run flow.toml --id cut -q --env-file staging.env) &
(cd /mnt/once; graft run flow.toml --id cut -q) &
(cd /mnt/task; graft run flow.py --id cut -q) &
for name in shell once task; do await /dev/shm/held-$name; done
grep -q '^oom_kill [1-9]' /sys/fs/cgroup/system.slice/memory.events || echo "RESULT the kernel: killed nothing"
echo "RESULT out of memory: $(systemctl is-active graft), $(systemctl show graft -P NRestarts) restarts"
echo POWERCUT
sleep 9999
