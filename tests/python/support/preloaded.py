"""Runs a Python program in a fork of a process that has imported PyTorch.

    python preloaded.py [--no-torch] [-u] [-B]
        (-m MODULE | -c CODE | SCRIPT) [ARGUMENT...]

Importing PyTorch takes longer than most test programs. This command stands in
for `python`: the fork gets its arguments, environment, directory and open
files, and the command exits as the fork does. It forwards SIGTERM and SIGINT,
and the fork is killed if the command is. Other signals, namespaces and limits
do not reach the fork. The fork's exit finalizes the program and Paramo as
usual, but does not free the other preloaded packages.

The first command starts the server, which imports `paramo` (not `paramo.torch`)
from that command's $PYTHONPATH and does not notice later edits. The server ends
with the process that $PRELOADED_FOR names, which by default is the parent of
the command. With --no-torch, the fork comes from a second server, which imports
only pytest and `paramo`.
"""

import contextlib
import fcntl
import gc
import marshal
import os
import select
import signal
import socket
import struct
import sys

OWNER = "PRELOADED_FOR"
_NO_TORCH = "--no-torch"
_COMMON_MODULES = "multiprocessing.util", "pdb", "unittest.mock"
_FILES_MAX = 64
_REQUEST_BYTES_MAX = 1 << 20


def run_in_fork(arguments):
    owner = os.environ.setdefault(OWNER, str(os.getppid()))
    numbers = [x for x in map(int, os.listdir("/proc/self/fd")) if _is_open(x)]
    kind = arguments.pop(0) if arguments[0] == _NO_TORCH else ""
    server = _connect(owner, kind)
    request = marshal.dumps((arguments, dict(os.environ), os.getcwd(), numbers))
    socket.send_fds(server, [request], numbers)
    for number in numbers:  # a pipe must close when the fork closes it
        if number != 2:
            os.close(number)
    for number in signal.SIGTERM, signal.SIGINT:
        signal.signal(number, lambda number, _: server.send(bytes([number])))
    response = server.recv(64)
    status, seconds = marshal.loads(response) if response else (1, 0)
    _record_processor_time(seconds)
    if status < 0:
        with contextlib.suppress(OSError):  # SIGKILL has no handler
            signal.signal(-status, signal.SIG_DFL)
        os.kill(os.getpid(), -status)
    os._exit(status)


def _record_processor_time(seconds):
    """Adds to the file of tests/kit/timed, which counts only descendants."""
    with contextlib.suppress(KeyError, OSError):
        with open(os.environ["TEST_CPU_FILE"], "a") as file:
            print(f"0m{seconds:.3f}s", file=file)


def _is_open(number):
    with contextlib.suppress(OSError):
        return os.fstat(number) is not None
    return False


def _connect(owner, kind):
    address = f"\0paramo-preloaded-{os.getuid()}-{owner}{kind}"
    while True:
        server = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with contextlib.suppress(ConnectionRefusedError):
            server.connect(address)
            if not _is_same_user(server):
                sys.exit(f"another user listens on {address!r}")
            return server
        with server, contextlib.suppress(OSError):  # another command was first
            server.bind(address)
            server.listen(128)
            _start_server(server, owner, kind)


def _is_same_user(peer):
    credentials = peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
    return struct.unpack("3i", credentials)[1] == os.getuid()


def _start_server(listener, owner, kind):
    import subprocess

    environment = {"OMP_NUM_THREADS": "1", **os.environ, "PYTHONPATH": ""}
    environment.pop("PARAMO_FAULT_DIR", None)
    path = os.environ.get("PYTHONPATH", "")
    # The shell exits at once. CTest then does not count the server among the
    # processes that it kills when this command times out.
    subprocess.run(
        ["sh", "-c", '"$@" 0<&1 >/dev/null &', "sh"]
        + [sys.executable, __file__, "--serve", owner, path, kind],
        env=environment,
        stdout=listener.fileno(),
        stderr=subprocess.DEVNULL,
        check=True,
    )


def serve(owner, path, kind):
    """Returns a request in each fork, and never returns in the server."""
    listener, ended = socket.socket(fileno=0), _open_process(owner)
    os.setpgid(0, 0)
    _preload(path, kind)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while ended not in select.select([listener, ended], [], [])[0]:
        with listener.accept()[0] as client:
            if _is_same_user(client) and os.fork() == 0:
                listener.close()
                os.close(ended)
                return _supervise(client)
    os._exit(0)


def _open_process(pid):
    """Like `os.pidfd_open`, which conda's builds of Python lack."""
    import ctypes

    if (descriptor := ctypes.CDLL(None).syscall(434, pid, 0)) < 0:
        raise ProcessLookupError(pid)
    return descriptor


def _preload(path, kind):
    import atexit
    import weakref

    gc.disable()
    for name in _COMMON_MODULES:
        __import__(name)
    packages = []
    atexit.register(_leak_modules, packages)  # the first handler runs last
    with contextlib.suppress(ImportError):
        import pytest  # noqa: F401
        from _pytest.config import default_plugins

        for name in default_plugins:
            __import__(f"_pytest.{name}")
        if kind != _NO_TORCH:
            import torch

            torch.optim.SGD([torch.zeros(1)]).step()  # imports torch._dynamo
    for name in sys.modules.keys() - {"__main__"}:
        if name.partition(".")[0] not in sys.stdlib_module_names:
            packages.append(name)
    # PyTorch's finalizers would remove each of its Python kernels.
    for finalizer in gc.get_objects():
        if type(finalizer) is weakref.finalize:
            finalizer.atexit = False
    _skip_earlier_destructors()
    own_path = sys.path[:]
    sys.path[1:1] = filter(None, path.split(":"))
    with contextlib.suppress(ImportError):
        import paramo  # noqa: F401
    sys.path[:] = own_path
    gc.freeze()
    gc.enable()


def _leak_modules(names):
    """Hides modules from the interpreter, which would free them at its exit."""
    import ctypes

    modules = [sys.modules.pop(name, None) for name in names]
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(modules))


def _skip_earlier_destructors():
    """Makes `exit` stop before the static objects of the libraries loaded so
    far. Those of PyTorch take a third of a second to destroy in a fork."""
    import ctypes

    # The handlers run in reverse order, and get the status as first argument.
    libc = ctypes.CDLL(None)
    libc.on_exit(libc._exit, None)


def _supervise(client):
    """Returns in the fork. Its parent relays signals and the exit status."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    request, files, _, _ = socket.recv_fds(
        client, _REQUEST_BYTES_MAX, _FILES_MAX
    )
    if (pid := os.fork()) == 0:
        os.setpgid(0, 0)
        return *marshal.loads(request), files
    try:
        for file in files:
            os.close(file)
        ended = _open_process(pid)
        while ended not in select.select([client, ended], [], [])[0]:
            if not (number := client.recv(1)):
                os.killpg(pid, signal.SIGKILL)
                break
            os.kill(pid, number[0])
        _, status, usage = os.wait4(pid, 0)
        seconds = usage.ru_utime + usage.ru_stime
        client.send(marshal.dumps((os.waitstatus_to_exitcode(status), seconds)))
    finally:
        os._exit(0)


def become(arguments, environment, directory, numbers, files):
    """Makes this fork look like a new interpreter, and runs the program."""
    above = max(numbers + files) + 1
    moved = [fcntl.fcntl(file, fcntl.F_DUPFD, above) for file in files]
    for file in files:
        os.close(file)
    for file, number in zip(moved, numbers, strict=True):
        os.dup2(file, number)
        os.close(file)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGQUIT, signal.SIG_DFL)  # the shell ignored both
    # multiprocessing blocks signals in a command that may start the server.
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    if "torch" in sys.modules:
        sys.modules["torch"].default_generator.seed()
    if "numpy.random" in sys.modules:
        sys.modules["numpy.random"].seed()
    if "paramo" in sys.modules and environment.get("PARAMO_FAULT_DIR"):
        core = sys.modules["paramo._core"]  # reads the variable when it loads
        core.enable_fault_points(environment["PARAMO_FAULT_DIR"])
    is_unbuffered = bool(environment.get("PYTHONUNBUFFERED"))
    while arguments[0] in ("-u", "-B"):
        is_unbuffered |= arguments.pop(0) == "-u"
    sys.stdin = open(0, closefd=False)
    sys.stdout = open(1, "w", 1 if is_unbuffered else -1, closefd=False)
    sys.stderr = open(2, "w", 1, errors="backslashreplace", closefd=False)
    sys.__stdin__, sys.__stdout__ = sys.stdin, sys.stdout
    sys.__stderr__ = sys.stderr
    sys.path[1:1] = filter(None, environment.get("PYTHONPATH", "").split(":"))
    _run(*arguments)


def _run(first, *rest):
    import runpy

    sys.modules["preloaded"] = sys.modules["__main__"]
    main = sys.modules["__main__"] = type(sys)("__main__")
    if first == "-m":
        sys.path[0], sys.argv = os.getcwd(), list(rest)
        runpy.run_module(rest[0], run_name="__main__", alter_sys=True)
    elif first == "-c":
        sys.path[0], sys.argv = "", [first, *rest[1:]]
        exec(compile(rest[0], "<string>", "exec"), vars(main))
    else:
        main.__file__ = os.path.abspath(first)
        sys.path[0], sys.argv = os.path.dirname(main.__file__), [first, *rest]
        with open(first, "rb") as file:
            code = compile(file.read(), main.__file__, "exec")
        exec(code, vars(main))


if __name__ == "__main__":
    if sys.argv[1] == "--serve":
        become(*serve(int(sys.argv[2]), *sys.argv[3:]))
    else:
        run_in_fork(sys.argv[1:])
