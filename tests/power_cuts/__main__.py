"""Power cuts of a QEMU guest: `python -m tests.power_cuts [COMMIT]`, by default of the working tree.

The first boot runs `before.sh`, which ends by having QEMU killed. That loses the guest's page cache, but unlike a real
disk it neither tears nor reorders writes. The second boot runs `after.sh`, which continues the runs and reports what
their later steps see. Each scenario has its own disk, so that no sync of another covers it.

It needs root on Debian 12, uv, micromamba, and `apt install debootstrap qemu-system-arm cpio kmod`, but not KVM.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE.parent.parent
DISKS = ("shell", "task", "once", "server")
EXPECTED = {
    "out of memory": "active, 0 restarts",
    "shell": '{"text": "made in staging"}',
    "task": '{"result": 1000}',
    "once": '{"text": "42"}',
    "server": "production built",
}
MASKED = ("serial-getty@ttyAMA0", "systemd-firstboot", "systemd-udev-trigger", "systemd-hwdb-update")
BOOT_SECONDS = 3600


def run(*command, **options):
    return subprocess.run(command, check=True, **options)


def install(root, commit):
    """Install a version of Graft in the guest's /opt/graft."""
    source = root / "opt/graft"
    shutil.rmtree(source, ignore_errors=True)
    source.mkdir(parents=True)
    with tempfile.TemporaryDirectory() as checkout:
        if commit:
            archive = subprocess.check_output(["git", "-C", REPOSITORY, "archive", commit])
            run("tar", "-x", "-C", checkout, input=archive)
        project = Path(checkout) if commit else REPOSITORY
        shutil.copy(project / "examples/deploy/systemd/graft.service", root / "etc/systemd/system")
        run("uv", "build", "--quiet", "--wheel", "--out-dir", source, project)
        venv = source / ".venv"
        site = venv / "lib/python3.14/site-packages"
        platform = ("--python", "3.14", "--python-platform", "aarch64-manylinux_2_36", "--only-binary", ":all:")
        constraints = project / "constraints.txt"
        run("uv", "pip", "install", "--quiet", *platform, "--target", site, "-c", constraints, *source.glob("*.whl"))
    (venv / "bin").mkdir()
    (venv / "pyvenv.cfg").write_text("home = /opt/python/bin\n")
    (venv / "bin/python").symlink_to("/opt/python/bin/python3")
    script = (site / "bin/graft").read_text().partition("\n")[2]
    (venv / "bin/graft").write_text(f"#!/opt/graft/.venv/bin/python\n{script}")
    (venv / "bin/graft").chmod(0o755)
    run("python3.14", "-m", "compileall", "-q", "-s", root, "-p", "/", site)


def boot(guest, job):
    """Run a script as the guest's root, and return its lines `RESULT NAME: VALUE`. The line POWERCUT kills QEMU."""
    shutil.copy(job, guest / "initrd/job")
    run("find . | cpio -o -H newc --quiet > ../initrd.img", shell=True, cwd=guest / "initrd")
    masks = " ".join(f"systemd.mask={name}.service" for name in MASKED)
    # With `-icount` the guest's clock counts instructions, so a busy host cannot expire Graft's leases.
    command = ["timeout", str(BOOT_SECONDS), "qemu-system-aarch64", "-M", "virt", "-cpu", "cortex-a53"]
    command += ["-icount", "shift=0", "-m", "2048", "-nic", "none", "-display", "none", "-serial", "stdio"]
    command += ["-pidfile", "pid", "-kernel", next(guest.glob("root/boot/vmlinuz-*")), "-initrd", "initrd.img"]
    command += ["-append", f"console=ttyAMA0 quiet nokaslr mitigations=off systemd.wants=job.service {masks}"]
    for name in (*DISKS, "root"):  # The last one is /dev/vda.
        command += ["-drive", f"file={name}.img,format=raw,if=none,id={name}"]
        command += ["-device", f"virtio-blk-device,drive={name}"]
    results = {}
    with subprocess.Popen(command, cwd=guest, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as qemu:
        for data in qemu.stdout:
            line = data.decode(errors="replace").strip()
            print(line, flush=True)
            if line.startswith("RESULT "):
                name, _, value = line.removeprefix("RESULT ").partition(":")
                results[name] = value.strip()
            elif line == "POWERCUT":
                run("kill", "-9", (guest / "pid").read_text().strip())
    return results


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit", nargs="?")
    parser.add_argument("--guest", type=Path, default=REPOSITORY / ".nox/guest", help="where the guest is kept")
    options = parser.parse_args()
    guest = options.guest.resolve()
    guest.mkdir(parents=True, exist_ok=True)
    if not (guest / "built").exists():
        run("bash", HERE / "build_root.sh", cwd=guest)
    install(guest / "root", options.commit)
    for image in guest.glob("*.img"):
        image.unlink()
    run("mkfs.ext4", "-q", "-d", "root", "root.img", "3G", cwd=guest, stdout=subprocess.DEVNULL)
    for name in DISKS:
        run("mkfs.ext4", "-q", "-L", name, f"{name}.img", "2G", cwd=guest, stdout=subprocess.DEVNULL)

    results = boot(guest, HERE / "before.sh") | boot(guest, HERE / "after.sh")
    for name, expected in EXPECTED.items():
        verdict = "ok" if results.get(name) == expected else f"FAILED, expected {expected}"
        print(f"{name}: {results.get(name)} ({verdict})")
    return int(results != EXPECTED)


if __name__ == "__main__":
    sys.exit(main())
