/* A stand-in for the program `wasmtime`: the same commands and options, as far as swarmlet gives
 * them, on the library of the PyPI package. Modules and components are compiled and run by the real
 * engine. Only `serve` does not ask the component, for the library has no function for that: it
 * answers each request itself.
 *
 * What it refuses is what wasmtime refuses: unknown options, and precompiled modules without
 * --allow-precompiled. RELEASE is given by the compiler's command line.
 */
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <poll.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/uio.h>
#include <unistd.h>

/* Of wasm.h, wasi.h and wasmtime.h, as far as it is used. */
typedef struct { size_t size; char *data; } bytes;
typedef struct { uint8_t kind; union { uint64_t words[3]; } of; } item;
typedef union { int32_t i32; uint64_t words[2]; } raw;
typedef struct { uint64_t words[4]; } handle;
typedef void opaque;
typedef size_t (*callback)(void *, opaque *, raw *, size_t);
opaque *wasm_engine_new(void);
opaque *wasm_valtype_new(uint8_t), *wasm_functype_new(bytes *, bytes *);
void wasm_valtype_vec_new(bytes *, size_t, opaque **);
void wasm_trap_message(opaque *, bytes *);
opaque *wasi_config_new(void);
void wasi_config_set_argv(opaque *, size_t, char **);
void wasi_config_set_env(opaque *, size_t, char **, char **);
void wasi_config_inherit_stdin(opaque *), wasi_config_inherit_stdout(opaque *);
void wasi_config_inherit_stderr(opaque *), wasi_config_inherit_network(opaque *);
bool wasi_config_preopen_dir(opaque *, const char *, const char *, bool);
opaque *wasmtime_store_new(opaque *, void *, void *), *wasmtime_store_context(opaque *);
opaque *wasmtime_context_set_wasi(opaque *, opaque *);
void wasmtime_context_set_wasi_http(opaque *);
void wasmtime_error_message(opaque *, bytes *);
bool wasmtime_error_exit_status(opaque *, int *);
opaque *wasmtime_module_new(opaque *, void *, size_t, opaque **);
opaque *wasmtime_module_serialize(opaque *, bytes *);
opaque *wasmtime_module_deserialize(opaque *, void *, size_t, opaque **);
opaque *wasmtime_linker_new(opaque *), *wasmtime_linker_define_wasi(opaque *);
void wasmtime_linker_allow_shadowing(opaque *, bool);
opaque *wasmtime_linker_define_func_unchecked(
    opaque *, const char *, size_t, const char *, size_t, opaque *, callback, void *, void *);
opaque *wasmtime_linker_instantiate(opaque *, opaque *, opaque *, handle *, opaque **);
bool wasmtime_instance_export_get(opaque *, handle *, const char *, size_t, item *);
opaque *wasmtime_func_call(opaque *, void *, void *, size_t, void *, size_t, opaque **);
bool wasmtime_caller_export_get(opaque *, const char *, size_t, item *);
opaque *wasmtime_caller_context(opaque *);
uint8_t *wasmtime_memory_data(opaque *, void *);
opaque *wasmtime_component_new(opaque *, void *, size_t, opaque **);
opaque *wasmtime_component_serialize(opaque *, bytes *);
opaque *wasmtime_component_deserialize(opaque *, void *, size_t, opaque **);
opaque *wasmtime_component_linker_new(opaque *);
opaque *wasmtime_component_linker_add_wasip2(opaque *);
opaque *wasmtime_component_linker_add_wasi_http(opaque *);
opaque *wasmtime_component_linker_instantiate(opaque *, opaque *, opaque *, handle *);
opaque *wasmtime_component_instance_get_export_index(
    handle *, opaque *, opaque *, const char *, size_t);
bool wasmtime_component_instance_get_func(handle *, opaque *, opaque *, handle *);
opaque *wasmtime_component_func_call(handle *, opaque *, void *, size_t, handle *, size_t);

static const char *WASI = "wasi_snapshot_preview1";
static int listener = -1;

static void fail(int code, const char *text, const char *more) {
    fprintf(stderr, "%s%s\n", text, more);
    exit(code);
}

static void check(opaque *error, const char *what) {
    bytes text;
    int code;
    if (!error) return;
    if (wasmtime_error_exit_status(error, &code)) exit(code);
    wasmtime_error_message(error, &text);
    fprintf(stderr, "Error: %s\n\nCaused by:\n    %.*s\n", what, (int)text.size, text.data);
    /* A trap is an error of the same kind here; wasmtime ends as after SIGABRT. */
    exit(memmem(text.data, text.size, "wasm trap", 9) ? 134 : 1);
}

static bytes read_file(const char *path) {
    bytes file = {0, NULL};
    ssize_t got;
    int fd = open(path, O_RDONLY);
    if (fd < 0) fail(1, "Error: failed to open wasm module ", path);
    do {
        file.data = realloc(file.data, file.size + (1 << 20));
        got = read(fd, file.data + file.size, 1 << 20);
        file.size += got > 0 ? got : 0;
    } while (got > 0);
    close(fd);
    return file;
}

static int listen_at(const char *address) {
    struct sockaddr_in6 six = {.sin6_family = AF_INET6, .sin6_addr = IN6ADDR_ANY_INIT};
    struct sockaddr_in four = {.sin_family = AF_INET};
    bool is_six = address[0] == '[';
    int one = 1, fd = socket(is_six ? AF_INET6 : AF_INET, SOCK_STREAM, 0);
    if (strncmp(address, is_six ? "[::]:" : "0.0.0.0:", is_six ? 5 : 8)) fail(2, "error: ", address);
    six.sin6_port = four.sin_port = htons(atoi(strrchr(address, ':') + 1));
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &one, sizeof one);
    if (is_six ? bind(fd, (void *)&six, sizeof six) : bind(fd, (void *)&four, sizeof four))
        fail(1, "Error: failed to bind to address ", address);
    listen(fd, 100);
    return fd;
}

/* Sockets for modules of WASI 0.1, which the library does not have: these take the place of all
 * functions for descriptors, whose numbers are the kernel's. As in wasmtime, descriptor 3 is the
 * listener, and never waits. */

static uint8_t *memory_of(opaque *caller) {
    item memory;
    wasmtime_caller_export_get(caller, "memory", 6, &memory);
    return wasmtime_memory_data(wasmtime_caller_context(caller), &memory.of);
}

static int real(int fd) { return fd == 3 ? listener : fd; }

static size_t sock_accept(void *_, opaque *caller, raw *args, size_t count) {
    int fd = accept(listener, NULL, NULL);
    if (fd >= 0) memcpy(memory_of(caller) + args[2].i32, &fd, 4);
    args[0].i32 = fd >= 0 ? 0 : errno == EAGAIN ? 6 : 29;
    return 0;
}

static size_t fd_write(void *_, opaque *caller, raw *args, size_t count) {
    uint8_t *memory = memory_of(caller);
    uint32_t *part = (uint32_t *)(memory + args[1].i32);
    int written = write(real(args[0].i32), memory + part[0], part[1]);
    memcpy(memory + args[3].i32, &written, 4);
    args[0].i32 = written < 0 ? 29 : 0;
    return 0;
}

static size_t fd_close(void *_, opaque *caller, raw *args, size_t count) {
    args[0].i32 = close(real(args[0].i32)) ? 8 : 0;
    return 0;
}

static size_t poll_oneoff(void *_, opaque *caller, raw *args, size_t count) {
    uint8_t *wish = memory_of(caller) + args[0].i32; /* the first is for a socket */
    struct pollfd one = {real(*(int *)(wish + 16)), wish[8] == 1 ? POLLIN : POLLOUT, 0};
    int found = poll(&one, 1, -1);
    memcpy(memory_of(caller) + args[3].i32, &found, 4);
    args[0].i32 = 0;
    return 0;
}

static void define(opaque *linker, const char *name, int count, callback call) {
    opaque *kinds[4], *kind = wasm_valtype_new(0);
    bytes params, results;
    for (int n = 0; n < count; n++) kinds[n] = wasm_valtype_new(0);
    wasm_valtype_vec_new(&params, count, kinds);
    wasm_valtype_vec_new(&results, 1, &kind);
    check(wasmtime_linker_define_func_unchecked(linker, WASI, strlen(WASI), name, strlen(name),
              wasm_functype_new(&params, &results), call, NULL, NULL), name);
}

static void run_module(opaque *engine, opaque *context, opaque *module) {
    opaque *linker = wasmtime_linker_new(engine), *trap = NULL;
    handle instance;
    item start;
    bytes text;
    check(wasmtime_linker_define_wasi(linker), "wasi");
    if (listener >= 0) {
        wasmtime_linker_allow_shadowing(linker, true);
        define(linker, "sock_accept", 3, sock_accept);
        define(linker, "fd_write", 4, fd_write);
        define(linker, "fd_close", 1, fd_close);
        define(linker, "poll_oneoff", 4, poll_oneoff);
    }
    check(wasmtime_linker_instantiate(linker, context, module, &instance, &trap),
        "failed to run main module");
    if (wasmtime_instance_export_get(context, &instance, "_start", 6, &start))
        check(wasmtime_func_call(context, &start.of, NULL, 0, NULL, 0, &trap), "failed to run");
    if (!trap) exit(0);
    wasm_trap_message(trap, &text);
    fprintf(stderr, "Error: failed to run\n\nCaused by:\n    %.*s\n", (int)text.size, text.data);
    exit(134);
}

static void run_component(opaque *engine, opaque *context, opaque *component, bool http) {
    opaque *linker = wasmtime_component_linker_new(engine), *index = NULL;
    handle instance, run, result = {0};
    char name[40];
    check(wasmtime_component_linker_add_wasip2(linker), "wasi");
    if (http) check(wasmtime_component_linker_add_wasi_http(linker), "http");
    check(wasmtime_component_linker_instantiate(linker, context, component, &instance),
        "failed to run main module");
    for (int patch = 0; patch < 20 && !index; patch++) {
        int size = sprintf(name, "wasi:cli/run@0.2.%d", patch);
        index = wasmtime_component_instance_get_export_index(&instance, context, NULL, name, size);
    }
    if (!index) fail(1, "Error: no exported instance named `wasi:cli/run@0.2.0`", "");
    index = wasmtime_component_instance_get_export_index(&instance, context, index, "run", 3);
    wasmtime_component_instance_get_func(&instance, context, index, &run);
    check(wasmtime_component_func_call(&run, context, NULL, 0, &result, 1), "failed to run");
    exit(*(bool *)&result.words[1] ? 0 : 1); /* a `result`: whether it is the good one */
}

static void serve(const char *address) {
    const char *answer = "HTTP/1.1 200 OK\r\nContent-Length: 13\r\n\r\nthe stand-in\n";
    char request[4096];
    int fd = listen_at(address);
    fprintf(stderr, "Serving HTTP on http://%s/\n", address);
    while (true) {
        int stream = accept(fd, NULL, NULL);
        if (read(stream, request, sizeof request) > 0) write(stream, answer, strlen(answer));
        close(stream);
    }
}

int main(int count, char **words) {
    char *names[1000], *values[1000], *output = NULL, *address = NULL, *name = NULL;
    char *folders[100], **argument = words + 2, **end = words + count;
    int variables = 0, mounts = 0;
    bool precompiled = false, http = false, network = false, legacy = false, cli = false;
    if (count == 2 && !strcmp(words[1], "--version")) {
        printf("wasmtime " RELEASE " (stand-in)\n");
        return 0;
    }
    if (count < 3) fail(2, "error: a command is missing", "");
    bool is_run = !strcmp(words[1], "run"), is_serve = !strcmp(words[1], "serve");
    bool is_compile = !strcmp(words[1], "compile");
    if (!is_run && !is_serve && !is_compile) fail(2, "error: unrecognized subcommand ", words[1]);
    for (; argument < end && (*argument)[0] == '-'; argument++) {
        char *word = *argument, *value = argument + 1 < end ? argument[1] : "";
        if (!strcmp(word, "-C") && !strcmp(value, "cache=n")) argument++;
        else if (is_compile && !strcmp(word, "-o")) output = *++argument;
        else if (is_compile) fail(2, "error: unexpected argument ", word);
        else if (!strcmp(word, "--allow-precompiled")) precompiled = true;
        else if (!strncmp(word, "--dir=", 6)) folders[mounts++] = word + 6;
        else if (!strncmp(word, "--env=", 6)) {
            char *sign = strchr(word, '=') + 1, *equals = strchr(sign, '=');
            names[variables] = equals ? strndup(sign, equals - sign) : sign;
            values[variables] = equals ? equals + 1 : getenv(sign);
            if (values[variables]) variables++;
        }
        else if (is_run && !strncmp(word, "--argv0=", 8)) name = word + 8;
        else if (is_serve && !strncmp(word, "--addr=", 7)) address = word + 7;
        else if (is_serve && !strcmp(word, "--no-logging-prefix") && atoi(RELEASE) >= 29) ;
        else if (!strcmp(word, "-O") && !strcmp(value, "pooling-allocator=n")) argument++;
        else if (!strcmp(word, "-S")) {
            argument++;
            if (!strcmp(value, "http")) http = true;
            else if (!strcmp(value, "cli")) cli = true;
            else if (!strcmp(value, "inherit-network")) network = true;
            else if (!strcmp(value, "allow-ip-name-lookup")) ;
            else if (!strcmp(value, "preview2=n") && atoi(RELEASE) < 47) legacy = true;
            else if (!strncmp(value, "tcplisten=", 10)) {
                if (!legacy) fail(1, "Error: components do not support --tcplisten", "");
                listener = listen_at(value + 10);
                fcntl(listener, F_SETFL, O_NONBLOCK);
            }
            else fail(2, "error: unknown -S / --wasi option: ", value);
        }
        else fail(2, "error: unexpected argument ", word);
    }
    if (argument == end) fail(2, "error: the module is missing", "");

    opaque *engine = wasm_engine_new(), *made = NULL;
    bytes file = read_file(*argument), compiled;
    bool is_compiled = file.size > 4 && !memcmp(file.data, "\177ELF", 4), is_component;
    if (is_compiled && !precompiled)
        fail(1, "Error: running a precompiled module requires the `--allow-precompiled` flag", "");
    if (is_compiled) {
        opaque *error = wasmtime_module_deserialize(engine, file.data, file.size, &made);
        is_component = error != NULL;
        if (is_component)
            check(wasmtime_component_deserialize(engine, file.data, file.size, &made), *argument);
    } else {
        is_component = file.size > 8 && file.data[4] == 0x0d;
        check(is_component ? wasmtime_component_new(engine, file.data, file.size, &made)
                           : wasmtime_module_new(engine, file.data, file.size, &made), *argument);
    }
    if (is_compile) {
        check(is_component ? wasmtime_component_serialize(made, &compiled)
                           : wasmtime_module_serialize(made, &compiled), *argument);
        int fd = open(output, O_WRONLY | O_CREAT | O_TRUNC, 0666);
        if (write(fd, compiled.data, compiled.size) != compiled.size)
            fail(1, "Error: failed to write output: ", output);
        return 0;
    }
    if (is_serve) {
        if (!is_component) fail(1, "Error: The serve command currently requires a component", "");
        if (!cli) fail(1, "Error: component imports instance `wasi:cli/environment`", "");
        serve(address ? address : "0.0.0.0:8080");
    }
    if (http && !is_component) fail(1, "Error: Cannot enable wasi-http for core wasm modules", "");
    opaque *wasi = wasi_config_new(), *context = wasmtime_store_context(
        wasmtime_store_new(engine, NULL, NULL));
    if (name) *argument = name;
    wasi_config_set_argv(wasi, end - argument, argument);
    wasi_config_set_env(wasi, variables, names, values);
    wasi_config_inherit_stdin(wasi);
    wasi_config_inherit_stdout(wasi);
    wasi_config_inherit_stderr(wasi);
    if (network) wasi_config_inherit_network(wasi);
    for (int n = 0; n < mounts; n++)
        if (!wasi_config_preopen_dir(wasi, folders[n], folders[n], true))
            fail(1, "Error: failed to open directory ", folders[n]);
    check(wasmtime_context_set_wasi(context, wasi), "wasi");
    if (http) wasmtime_context_set_wasi_http(context);
    if (is_component) run_component(engine, context, made, http);
    run_module(engine, context, made);
}
