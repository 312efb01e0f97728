/* The program /raftq/raftq, which executes `/raftq/bin/python3 -I /raftq/bin/raftq ARGUMENTS...`.
 *
 * An image may preload a library (LD_PRELOAD) that depends on that image's C library. The interpreter's loader reads
 * this variable before any Python code runs, and would fail. The launcher therefore hides such variables, and
 * `take_hidden` in wrapper/image_variables.py recovers them. The launcher itself uses no loader and no C library.
 *
 * It also blocks all signals until `raftq run` handles them, because the kernel drops a SIGTERM that a container's
 * first process neither handles nor blocks.
 */

#ifndef PYTHON /* the tests substitute another program */
#define PYTHON "/raftq/bin/python3"
#endif

/* Each architecture has an entry point that passes the initial stack to `launch`, and system calls (man 2 syscall). */
#if defined(__x86_64__)
enum { SYS_WRITE = 1, SYS_RT_SIGPROCMASK = 14, SYS_EXECVE = 59, SYS_EXIT = 60 };

__asm__(".text; .globl _start; _start: mov %rsp, %rdi; call launch");

static void system_call(long number, long a, long b, long c, long d) {
    register long r10 __asm__("r10") = d;
    __asm__ volatile("syscall" : "+a"(number) : "D"(a), "S"(b), "d"(c), "r"(r10) : "rcx", "r11", "memory");
}
#elif defined(__aarch64__)
enum { SYS_WRITE = 64, SYS_RT_SIGPROCMASK = 135, SYS_EXECVE = 221, SYS_EXIT = 93 };

__asm__(".text; .balign 4; .globl _start; _start: mov x0, sp; bl launch");

static void system_call(long number, long a, long b, long c, long d) {
    register long x8 __asm__("x8") = number;
    register long x0 __asm__("x0") = a, x1 __asm__("x1") = b, x2 __asm__("x2") = c, x3 __asm__("x3") = d;
    __asm__ volatile("svc 0" : "+r"(x0) : "r"(x8), "r"(x1), "r"(x2), "r"(x3) : "memory");
}
#else
#error "the launcher supports only x86_64 and aarch64"
#endif

enum { SIG_BLOCK = 0, STDERR = 2, COMMAND_NOT_FOUND = 127 };

static int starts_with(const char *text, const char *prefix) {
    while (*prefix)
        if (*text++ != *prefix++)
            return 0;
    return 1;
}

/* The stack holds the number of arguments, the arguments and the variables. Both lists end with a null pointer. */
void launch(long *stack) {
    unsigned long all_signals = ~0UL;
    system_call(SYS_RT_SIGPROCMASK, SIG_BLOCK, (long)&all_signals, 0, sizeof all_signals);

    long count = stack[0];
    char **arguments = (char **)(stack + 1), **variables = arguments + count + 1;
    for (char **each = variables; *each; each++)
        if (starts_with(*each, "LD") || starts_with(*each, "GLIB") || starts_with(*each, "MALL"))
            (*each)[0] |= 0x80; /* hides the variable by changing its first letter */

    const char *command[count + 4], **next = command;
    *next++ = PYTHON;
    *next++ = "-I";
    *next++ = "/raftq/bin/raftq";
    for (long index = 1; index < count; index++)
        *next++ = arguments[index];
    *next = 0;
    system_call(SYS_EXECVE, (long)PYTHON, (long)command, (long)variables, 0); /* returns only if it fails */

    static const char error[] = "raftq: " PYTHON " cannot be executed: copy or mount the whole folder as /raftq\n";
    system_call(SYS_WRITE, STDERR, (long)error, sizeof error - 1, 0);
    system_call(SYS_EXIT, COMMAND_NOT_FOUND, 0, 0, 0);
}
