/* The functions that instrumented code calls, for the programs that do not link skiff-counters. */
__attribute__((weak)) void __sanitizer_cov_trace_pc_guard_init(unsigned *start, unsigned *end) {}
__attribute__((weak)) void __sanitizer_cov_trace_pc_guard(unsigned *guard) {}
