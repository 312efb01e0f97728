"""Builds the image's folder `/raftq`, a self-contained `raftq run` for images without Python or with another C library.

    python tools/image/portable_folder.py FOLDER

The folder contains the running interpreter, its dynamic loader and shared libraries, and the modules that `raftq run`
imports with `--election` or `--server`. It includes OpenSSL, but no CA certificates. These files refer to each other by
absolute paths, so the folder works only at `/raftq`. Run this script on Linux, with `patchelf` and `ldd` on the PATH,
in an environment that has raftq installed.

`/raftq/raftq` is a tiny static launcher. It is needed because an image may preload a library (`LD_PRELOAD`) that
depends on that image's C library. The interpreter's loader reads this variable before any Python code runs, and would
fail. The launcher therefore hides such variables by changing their first letter, and then executes the script
`/raftq/bin/raftq`. The function `take_hidden` (`run/image_variables.py`) recovers the variables.

The launcher also blocks all signals until `raftq run` handles them, because the kernel drops a SIGTERM that a
container's first process neither handles nor blocks. This file contains the launcher's machine code, so that the image
can be built without a compiler.
"""

import platform
import py_compile
import re
import shutil
import struct
import subprocess
import sys
from pathlib import Path

PLACE = Path("/raftq")
"""The path at which the folder must be copied or mounted."""
PROGRAMS = ("raftq_k8s.cli.main", "raftq_k8s.run.command", "raftq_k8s.run.candidate", "raftq_k8s.run.sidecar_client")
LATER = (
    "codecs",
    "difflib",
    "encodings.ascii",
    "encodings.idna",
    "encodings.latin_1",
    "encodings.utf_16",
    "fcntl",
    "raftq_k8s.run.agent_tls",
    "raftq_k8s.run.exec_probe",
    "runpy",
    "site",
    "ssl",
    "traceback",
)
"""Modules that Python imports on demand, and that importing `PROGRAMS` therefore does not reveal."""
OMITTED = ("_hashlib", "bz2", "lzma", "zlib")
"""Optional modules that `raftq run` does not need. `_hashlib` would load OpenSSL into wrappers that use no TLS."""
_FIND_MODULES = f"""
import sys
sys.modules |= dict.fromkeys({OMITTED})
from importlib import import_module
for name in {(*PROGRAMS, *LATER)}:
    import_module(name)
for name, module in sys.modules.items():
    if (file := getattr(module, "__file__", None)) and not name.startswith(("__main__", "_frozen", "_distutils")):
        print(name, file, sep="\\t")
"""
_SCRIPT = f"""\
#!{PLACE}/bin/python3 -I
import sys

from raftq_k8s.cli.main import main

sys.argv[0] = "raftq"
main()
"""
_COMPLAINT = f"raftq: {PLACE}/bin/python3 cannot be executed: copy or mount the whole folder as {PLACE}"
_BASE = 0x400000
"""Address of the launcher in memory."""
_DATA = (  # at _BASE + 0xB0, after the headers
    f"{PLACE}/bin/python3".encode().ljust(0x20, b"\0")  # 0x4000b0
    + b"-I".ljust(0x10, b"\0")  # 0x4000d0
    + f"{PLACE}/bin/raftq".encode().ljust(0x20, b"\0")  # 0x4000e0
    + _COMPLAINT.encode().ljust(0x5F)
    + b"\n"  # 0x400100
)
_INSTRUCTIONS = {
    "x86_64": """
    6aff                    push -1                 ; all signals
    4889e6                  mov rsi, rsp
    31ff                    xor edi, edi            ; SIG_BLOCK
    31d2                    xor edx, edx
    6a08                    push 0x8
    415a                    pop r10
    b80e000000              mov eax, 0xe            ; rt_sigprocmask
    0f05                    syscall
    5a                      pop rdx
    488b1c24                mov rbx, [rsp]          ; number of arguments
    488d54dc10              lea rdx, [rsp+rbx*8+0x10] ; the variables, for execve
    4889d3                  mov rbx, rdx
    488b03            next: mov rax, [rbx]          ; next variable, or 0
    4883c308                add rbx, 0x8
    4885c0                  test rax, rax
    741e                    je run
    8b08                    mov ecx, [rax]          ; its first four bytes
    81f94d414c4c            cmp ecx, 0x4c4c414d     ; "MALL"
    740f                    je hide
    81f9474c4942            cmp ecx, 0x42494c47     ; "GLIB"
    7407                    je hide
    6681f94c44              cmp cx, 0x444c          ; "LD"
    75db                    jne next
    800880            hide: or byte [rax], 0x80     ; set the high bit of the first letter
    ebd6                    jmp next
    bfb0004000        run:  mov edi, 0x4000b0       ; interpreter
    48c70424d0004000        mov [rsp], 0x4000d0     ; "-I", before the arguments
    48c7442408e0004000      mov [rsp+0x8], 0x4000e0 ; the script replaces argv[0]
    57                      push rdi                ; and the interpreter before both
    4889e6                  mov rsi, rsp
    b83b000000              mov eax, 0x3b           ; execve returns only if it fails
    0f05                    syscall
    bf02000000              mov edi, 0x2
    be00014000              mov esi, 0x400100
    ba60000000              mov edx, 0x60           ; then write the error message
    b801000000              mov eax, 0x1
    0f05                    syscall
    bf7f000000              mov edi, 0x7f           ; and exit with 127
    b83c000000              mov eax, 0x3c
    0f05                    syscall
""",
    "aarch64": """
    09008092                mov x9, #-1             ; all signals
    e90f1ff8                str x9, [sp, #-16]!
    000080d2                mov x0, #0x0            ; SIG_BLOCK
    e1030091                mov x1, sp
    020080d2                mov x2, #0x0
    030180d2                mov x3, #0x8
    e81080d2                mov x8, #0x87           ; rt_sigprocmask
    010000d4                svc #0x0
    ff430091                add sp, sp, #0x10
    e10340f9                ldr x1, [sp]            ; number of arguments
    e26f218b                add x2, sp, x1, lsl #3
    42400091                add x2, x2, #0x10       ; the variables, for execve
    e30302aa                mov x3, x2
    a6298852                mov w6, #0x414d         ; "MALL"
    8689a972                movk w6, #0x4c4c, lsl #16
    e7888952                mov w7, #0x4c47         ; "GLIB"
    2749a872                movk w7, #0x4249, lsl #16
    88898852                mov w8, #0x444c         ; "LD"
    648440f8          next: ldr x4, [x3], #8        ; next variable, or 0
    840100b4                cbz x4, run
    850040b9                ldr w5, [x4]            ; its first four bytes
    bf00066b                cmp w5, w6
    c0000054                b.eq hide
    bf00076b                cmp w5, w7
    80000054                b.eq hide
    a93c0012                and w9, w5, #0xffff
    3f01086b                cmp w9, w8
    e1feff54                b.ne next
    a5001932          hide: orr w5, w5, #0x80       ; set the high bit of the first letter
    85000039                strb w5, [x4]
    f4ffff17                b next
    001680d2          run:  mov x0, #0xb0           ; interpreter
    0008a0f2                movk x0, #0x40, lsl #16
    05800091                add x5, x0, #0x20       ; "-I"
    06c00091                add x6, x0, #0x30       ; script
    e12300d1                sub x1, sp, #0x8
    201400a9                stp x0, x5, [x1]
    260800f9                str x6, [x1, #16]       ; the script replaces argv[0]
    a81b80d2                mov x8, #0xdd           ; execve returns only if it fails
    010000d4                svc #0x0
    400080d2                mov x0, #0x2
    c1800091                add x1, x6, #0x20
    020c80d2                mov x2, #0x60           ; then write the error message
    080880d2                mov x8, #0x40
    010000d4                svc #0x0
    e00f80d2                mov x0, #0x7f           ; and exit with 127
    a80b80d2                mov x8, #0x5d
    010000d4                svc #0x0
""",
}
"""The launcher in machine code and assembly language. It hides variables that begin with `MALL`, `GLIB` or `LD`."""
_ELF_MACHINES = {"x86_64": 62, "aarch64": 183}


def launcher(machine: str) -> bytes | None:
    """Return the launcher as a static executable for this architecture (`uname -m`), or `None` if it is unsupported.

    The caller then uses the script directly, which works as long as the image preloads no library.
    """
    if machine not in _INSTRUCTIONS:
        return None
    code = b"".join(bytes.fromhex(line.split()[0]) for line in _INSTRUCTIONS[machine].splitlines() if line.strip())
    headers = 64 + 2 * 56
    size = headers + len(_DATA) + len(code)
    entry = _BASE + headers + len(_DATA)
    # man elf: 64 bits, little-endian, an executable with two program headers
    identity = b"\x7fELF" + bytes([2, 1, 1]) + bytes(9)
    header = struct.pack("<HHIQQQIHHHHHH", 2, _ELF_MACHINES[machine], 1, entry, 64, 0, 0, 64, 56, 2, 0, 0, 0)
    load = struct.pack("<IIQQQQQQ", 1, 5, 0, _BASE, _BASE, size, size, 0x10000)  # readable and executable
    stack = struct.pack("<IIQQQQQQ", 0x6474E551, 6, 0, 0, 0, 0, 0, 16)  # not executable
    return identity + header + load + stack + _DATA + code


def main(folder: Path) -> None:
    version = f"python{sys.version_info.major}.{sys.version_info.minor}"
    library, programs = folder / "lib" / version, folder / "bin"
    for each in (library / "lib-dynload", programs):
        each.mkdir(parents=True)
    binaries = [_copy(Path(sys.executable).resolve(), programs / "python3")]
    found = subprocess.run([sys.executable, "-I", "-c", _FIND_MODULES], stdout=subprocess.PIPE, text=True, check=True)
    for name, file in (line.split("\t") for line in found.stdout.splitlines()):
        binaries += _add_module(name, Path(file), library)
    _add_libraries(binaries, folder / "lib")
    (programs / "raftq").write_text(_SCRIPT)
    (folder / "raftq").write_bytes(launcher(platform.machine()) or _SCRIPT.encode())
    for each in (programs / "raftq", folder / "raftq"):
        each.chmod(0o755)


def _add_module(name: str, file: Path, library: Path) -> list[Path]:
    """Add a module to `library`. Return a list with the copy of an extension module, or an empty list for bytecode."""
    if file.suffix == ".so":
        return [_copy(file, library / "lib-dynload" / file.name)]
    target = library / name.replace(".", "/")  # raftq too, because the site-packages path varies by distribution
    target = target / "__init__.pyc" if file.name == "__init__.py" else target.with_name(target.name + ".pyc")
    target.parent.mkdir(parents=True, exist_ok=True)
    source = f"{PLACE / target.relative_to(library.parents[1])}".removesuffix("c")  # as it is shown in a traceback
    py_compile.compile(str(file), str(target), source, doraise=True, invalidation_mode=_UNCHECKED)
    return []


_UNCHECKED = py_compile.PycInvalidationMode.UNCHECKED_HASH


def _add_libraries(binaries: list[Path], folder: Path) -> None:
    """Copy the loader and all shared libraries, and patch the binaries to use the copies."""
    needed = "\n".join(
        subprocess.run(["ldd", each], stdout=subprocess.PIPE, text=True, check=True).stdout for each in binaries
    )
    paths = {Path(path) for path in re.findall(r"(/\S+) \(0x", needed)}
    libraries = {path.name: _copy(path.resolve(), folder / path.name) for path in paths}
    loader = next(name for name in libraries if name.startswith("ld-"))
    subprocess.run(["patchelf", "--set-interpreter", PLACE / "lib" / loader, binaries[0]], check=True)
    del libraries[loader]
    for each in (*binaries, *libraries.values()):
        subprocess.run(["patchelf", "--force-rpath", "--set-rpath", PLACE / "lib", each], check=True)


def _copy(source: Path, target: Path) -> Path:
    shutil.copy(source, target)
    target.chmod(0o755)
    return target


if __name__ == "__main__":
    main(Path(sys.argv[1]))
