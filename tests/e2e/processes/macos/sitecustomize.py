"""Imitates macOS in each Python that has this directory on its path: its name, its limits, and the lack of Linux's calls."""

import errno
import fcntl
import importlib
import os
import resource
import sys
import sysconfig

LINUX_ONLY = {
    "os": "fdatasync memfd_create posix_fadvise posix_fallocate sched_getaffinity pidfd_open eventfd pipe2 O_PATH O_TMPFILE",
    "mmap": "MADV_REMOVE",
    "select": "epoll POLLRDHUP",
    "socket": "AF_NETLINK NETLINK_ROUTE TCP_USER_TIMEOUT TCP_KEEPIDLE TCP_QUICKACK TCP_CORK SO_PEERCRED",
    "time": "CLOCK_BOOTTIME",
}
F_FULLFSYNC = 51
OPEN_MAX = 10_240
_fcntl, _setrlimit = fcntl.fcntl, resource.setrlimit


def _control(file, command, *arguments):
    return os.fsync(file) if command == F_FULLFSYNC else _fcntl(file, command, *arguments)


def _set_limit(kind, limits):
    if kind == resource.RLIMIT_DATA or (kind == resource.RLIMIT_NOFILE and limits[0] > OPEN_MAX):
        raise ValueError("current limit exceeds maximum limit")
    _setrlimit(kind, limits)


def _hide_linux(event, arguments):
    if event in {"open", "os.listdir", "os.scandir"} and str(arguments[0]).startswith(("/proc", "/sys/", "/dev/shm")):
        raise FileNotFoundError(errno.ENOENT, "No such file or directory", arguments[0])
    if event == "ctypes.dlsym" and arguments[1] in {"memfd_create", "prctl", "mallopt", "malloc_trim"}:
        raise AttributeError(arguments[1])


if __name__ == "sitecustomize":
    # These would look for parts of Python that only a real Mac has.
    sysconfig.get_config_vars()
    for module in ("ctypes.util", "urllib.request"):
        importlib.import_module(module)
    for module, names in LINUX_ONLY.items():
        for name in names.split():
            vars(importlib.import_module(module)).pop(name, None)
    vars(os).update(process_cpu_count=os.cpu_count)  # as without `sched_getaffinity`
    _setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    vars(fcntl).update(F_FULLFSYNC=F_FULLFSYNC, fcntl=_control)
    vars(resource).update(setrlimit=_set_limit)
    vars(sys).update(platform="darwin")
    vars(sys)["modules"]["re2"] = None  # It is not installed there.
    sys.addaudithook(_hide_linux)
    importlib.reload(importlib.import_module("selectors"))  # It has chosen epoll.
