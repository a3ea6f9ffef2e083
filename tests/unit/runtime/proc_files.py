"""Writes copies of the files in which Linux describes the cgroups of process 7."""

V1, V2 = "cgroup cgroup rw,cpu,memory", "cgroup2 cgroup2 rw,memory_recursiveprot"


def write_proc(proc, groups, root, kind, group_files):
    files = {f"the groups/{name}": value for name, value in group_files.items()} | {
        "meminfo": "MemTotal:   8 kB",
        "7/cgroup": groups,
        "self/mountinfo": rf"30 25 0:26 {root} {proc}/the\040groups rw shared:4 - {kind}",
    }
    for name, value in files.items():
        (proc / name).parent.mkdir(parents=True, exist_ok=True)
        (proc / name).write_text(f"{value}\n")
