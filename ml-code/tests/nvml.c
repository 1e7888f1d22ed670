// Stands in for NVIDIA's libnvidia-ml.so.1; see fake_nvml.py. Its state is in the folder FAKE_NVML,
// with one file for each value, such as `0.uuid`. Card -1 is the driver. nvml.h has the types.

#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

enum { SUCCESS = 0, NOT_SUPPORTED = 3, INSUFFICIENT_SIZE = 7, NO_CARD = -1, UNSIGNED_INT = 1 };

typedef intptr_t Card;
typedef struct { unsigned version; uint64_t total, reserved, free, used; } Memory;
typedef struct { unsigned gpu, memory; } Utilization;
typedef struct { unsigned pid; uint64_t used; unsigned gpu_instance, compute_instance; } Process;
typedef struct {
    unsigned id, scope;
    int64_t timestamp, latency;
    unsigned type, result;
    uint64_t value;
} Field;

static int text(Card card, const char *name, char *buffer, unsigned size) {
    char path[4096];
    snprintf(path, sizeof path, "%s/%d.%s", getenv("FAKE_NVML"), (int)card, name);
    FILE *file = fopen(path, "r");
    if (!file) return NOT_SUPPORTED;
    buffer[fread(buffer, 1, size - 1, file)] = 0;
    fclose(file);
    return SUCCESS;
}

// A value that is missing is 0.
static uint64_t number(Card card, const char *name) {
    char digits[32];
    return text(card, name, digits, sizeof digits) == SUCCESS ? strtoull(digits, NULL, 10) : 0;
}

int nvmlInit_v2(void) {
    while (number(NO_CARD, "hangs")) usleep(10000);
    return number(NO_CARD, "error");
}

int nvmlShutdown(void) { return SUCCESS; }

int nvmlDeviceGetCount_v2(unsigned *count) {
    *count = number(NO_CARD, "count");
    return SUCCESS;
}

int nvmlDeviceGetHandleByIndex_v2(unsigned index, Card *card) {
    *card = index;
    return number(index, "open_error");
}

int nvmlDeviceGetUUID(Card card, char *uuid, unsigned size) {
    return text(card, "uuid", uuid, size);
}

int nvmlDeviceGetName(Card card, char *name, unsigned size) {
    return text(card, "name", name, size);
}

int nvmlDeviceGetMemoryInfo_v2(Card card, Memory *memory) {
    memory->total = number(card, "mib") << 20;
    memory->used = number(card, "used_mib") << 20;
    return SUCCESS;
}

int nvmlDeviceGetUtilizationRates(Card card, Utilization *utilization) {
    utilization->gpu = number(card, "percent");
    return SUCCESS;
}

int nvmlDeviceGetPerformanceState(Card card, unsigned *state) {
    *state = 0;
    return number(card, "state_error");
}

int nvmlDeviceGetTotalEccErrors(Card card, unsigned type, unsigned counter, uint64_t *count) {
    // Only uncorrected errors since the start of the driver are faults.
    *count = type == 1 && counter == 0 ? number(card, "ecc_errors") : 7;
    return SUCCESS;
}

int nvmlDeviceGetMigMode(Card card, unsigned *current, unsigned *pending) {
    *current = *pending = number(card, "mig");
    return SUCCESS;
}

int nvmlDeviceGetComputeMode(Card card, unsigned *mode) {
    *mode = number(card, "compute_mode");
    return SUCCESS;
}

int nvmlDeviceGetComputeRunningProcesses_v3(Card card, unsigned *count, Process *processes) {
    uint64_t used = number(card, "compute_mib") << 20;
    *count = used > 0;
    if (used == 0) return SUCCESS;
    if (!processes) return INSUFFICIENT_SIZE;
    processes->used = used;
    return SUCCESS;
}

int nvmlDeviceGetFieldValues(Card card, int count, Field *fields) {
    for (Field *field = fields; field < fields + count; field++) {
        char name[32];
        snprintf(name, sizeof name, "field_%u", field->id);
        field->type = UNSIGNED_INT;
        field->value = number(card, name);
        field->result = field->value ? SUCCESS : NOT_SUPPORTED;
    }
    return SUCCESS;
}

// The rest stands in for libcuda.so.1. It has memory for one card. cuda.h has the types.

static uint32_t pattern;

int cuInit(unsigned) { return SUCCESS; }
int cuDeviceGet(int *, int) { return SUCCESS; }
int cuDevicePrimaryCtxRetain(void **, int) { return SUCCESS; }
int cuCtxSetCurrent(void *) { return SUCCESS; }
int cuMemAlloc_v2(uint64_t *, size_t) { return SUCCESS; }

int cuMemsetD32_v2(uint64_t, unsigned value, size_t) {
    pattern = value;
    return number(NO_CARD, "cuda_error");
}

int cuMemcpyDtoH_v2(uint32_t *words, uint64_t, size_t bytes) {
    for (size_t at = 0; at < bytes / sizeof *words; at++) words[at] = pattern;
    return SUCCESS;
}
