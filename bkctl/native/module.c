/* The extension module _loops, which has a counterpart for each Python function decorated with `loop`.
 * _loops.pyi declares its other names. */

#include "reads.h"

static PyMethodDef methods[] = {
    {"add_few", add_few, METH_VARARGS, NULL},
    {"copy_records", copy_records, METH_O, NULL},
    {"count_records", count_records, METH_O, NULL},
    {"decode_ledger", decode_ledger, METH_VARARGS, NULL},
    {"fetch_reads", fetch_reads, METH_VARARGS, NULL},
    {"find_pattern", find_pattern, METH_VARARGS, NULL},
    {"first_add", first_add, METH_VARARGS, NULL},
    {"format_positions", format_positions, METH_O, NULL},
    {"gather_records", gather_records, METH_VARARGS, NULL},
    {"has_crc", has_crc, METH_O, NULL},
    {"journal_offsets", journal_offsets, METH_VARARGS, NULL},
    {"json_objects", json_objects, METH_VARARGS, NULL},
    {"json_value", json_value, METH_VARARGS, NULL},
    {"match_crcs", match_crcs, METH_VARARGS, NULL},
    {"merge_replicas", merge_replicas, METH_VARARGS, NULL},
    {"new_outcome", new_outcome, METH_O, NULL},
    {"note_flushed", note_flushed, METH_VARARGS, NULL},
    {"flag_repeated", flag_repeated, METH_VARARGS, NULL},
    {"note_stored", note_stored, METH_VARARGS, NULL},
    {"open_checked", open_checked, METH_VARARGS, NULL},
    {"open_response", open_response, METH_VARARGS, NULL},
    {"pack_batch", pack_batch, METH_VARARGS, NULL},
    {"pack_checked", pack_checked, METH_VARARGS, NULL},
    {"pack_records", pack_records, METH_VARARGS, NULL},
    {"payload_sizes", payload_sizes, METH_O, NULL},
    {"pick_records", pick_records, METH_VARARGS, NULL},
    {"plain_read", plain_read, METH_VARARGS, NULL},
    {"read_responses", read_responses, METH_VARARGS, NULL},
    {"request_reads", request_reads, METH_VARARGS, NULL},
    {"run_callbacks", run_callbacks, METH_O, NULL},
    {"scan_records", scan_records, METH_VARARGS, NULL},
    {"select_ids", select_ids, METH_VARARGS, NULL},
    {"serve_reads", serve_reads, METH_VARARGS, NULL},
    {"settle_appends", settle_appends, METH_VARARGS, NULL},
    {"settle_reads", settle_reads, METH_VARARGS, NULL},
    {"settle_records", settle_records, METH_VARARGS, NULL},
    {"split_entries", split_entries, METH_VARARGS, NULL},
    {"split_records", split_records, METH_VARARGS, NULL},
    {"cut_adds", cut_adds, METH_VARARGS, NULL},
    {"split_stripes", split_stripes, METH_VARARGS, NULL},
    {"stored_runs", stored_runs, METH_VARARGS, NULL},
    {"summarize_group", summarize_group, METH_VARARGS, NULL},
    {"take_add_run", take_add_run, METH_VARARGS, NULL},
    {"unpack_batch", unpack_batch, METH_VARARGS, NULL},
    {"user_records", user_records, METH_VARARGS, NULL},
    {"verify_batch", verify_batch, METH_VARARGS, NULL},
    {"without_crc", without_crc, METH_O, NULL},
#ifdef __linux__
    {"prepare_fetch", prepare_fetch, METH_VARARGS, NULL},
    {"read_parts", read_parts, METH_O, NULL},
    {"receive_adds", receive_adds, METH_VARARGS, NULL},
    {"receive_buffer", receive_buffer, METH_VARARGS, NULL},
    {"respond_to_adds", respond_to_adds, METH_VARARGS, NULL},
    {"write_sliced", write_sliced, METH_VARARGS, NULL},
#endif
    {NULL, NULL, 0, NULL},
};

/* Add a type to the module, and store a reference in `kept` unless that is NULL. Return -1 on error. */
static int add_type(PyObject *module, PyType_Spec *spec, PyObject **kept)
{
    PyObject *type = PyType_FromModuleAndSpec(module, spec, NULL);
    int result = type ? PyModule_AddType(module, (PyTypeObject *)type) : -1;
    if (kept)
        *kept = type;
    else
        Py_XDECREF(type);
    return result;
}

static int initialize(PyObject *module)
{
    Names *names = PyModule_GetState(module);
#define INTERN(name) \
    if (!(names->name = PyUnicode_InternFromString(#name))) \
        return -1;
    FOR_EACH_NAME(INTERN)
    PyObject *contexts = PyImport_ImportModule("contextvars");
    names->copy_context_function = contexts ? PyObject_GetAttrString(contexts, "copy_context") : NULL;
    Py_XDECREF(contexts);
    names->outcome_type = PyType_FromModuleAndSpec(module, &outcome_spec, NULL);
    names->run_callbacks_function = PyObject_GetAttrString(module, "run_callbacks");
    if (!names->copy_context_function || !names->outcome_type || !names->run_callbacks_function)
        return -1;
    if (add_counts(module, names) < 0
        || add_type(module, &append_queue_spec, &names->append_queue_type) < 0
        || add_type(module, &bucket_counts_spec, &names->bucket_counts_type) < 0
        || add_type(module, &ledger_state_spec, &names->ledger_state_type) < 0
        || add_type(module, &meter_spec, &names->meter_type) < 0
        || add_type(module, &read_cache_spec, &names->read_cache_type) < 0
        || add_type(module, &record_buffer_spec, NULL) < 0
        || add_type(module, &record_index_spec, &names->record_index_type) < 0)
        return -1;
#ifdef __linux__
    if (add_type(module, &group_queue_spec, NULL) < 0 || add_type(module, &job_queue_spec, NULL) < 0
        || add_type(module, &located_fetch_spec, &names->located_fetch_type) < 0
        || add_type(module, &outbox_spec, &names->outbox_type) < 0)
        return -1;
#endif
    if (PyModule_AddIntConstant(module, "NEIGHBOURS", NEIGHBOURS) < 0
        || PyModule_AddIntConstant(module, "REQUESTS_MAX", REQUESTS_MAX) < 0)
        return -1;
    return PyModule_AddStringConstant(module, "CHECKSUM", BKCTL_CHECKSUM);
}

static int traverse(PyObject *module, visitproc visit, void *arg)
{
    Names *names = PyModule_GetState(module);
#define VISIT(name) Py_VISIT(names->name);
    FOR_EACH_NAME(VISIT)
    VISIT(acks_type)
    VISIT(adds_type)
    VISIT(append_queue_type)
    VISIT(bucket_counts_type)
    VISIT(copy_context_function)
    VISIT(ledger_state_type)
    VISIT(located_fetch_type)
    VISIT(meter_type)
    VISIT(outbox_type)
    VISIT(outcome_type)
    VISIT(path_type)
    VISIT(pending_type)
    VISIT(read_cache_type)
    VISIT(record_index_type)
    VISIT(run_callbacks_function)
    return 0;
}

static int clear(PyObject *module)
{
    Names *names = PyModule_GetState(module);
#define CLEAR(name) Py_CLEAR(names->name);
    FOR_EACH_NAME(CLEAR)
    CLEAR(acks_type)
    CLEAR(adds_type)
    CLEAR(append_queue_type)
    CLEAR(bucket_counts_type)
    CLEAR(copy_context_function)
    CLEAR(ledger_state_type)
    CLEAR(located_fetch_type)
    CLEAR(meter_type)
    CLEAR(outbox_type)
    CLEAR(outcome_type)
    CLEAR(path_type)
    CLEAR(pending_type)
    CLEAR(read_cache_type)
    CLEAR(record_index_type)
    CLEAR(run_callbacks_function)
    return 0;
}

static PyModuleDef_Slot slots[] = {{Py_mod_exec, initialize}, {0, NULL}};

static struct PyModuleDef definition = {
    .m_base = PyModuleDef_HEAD_INIT,
    .m_name = "_loops",
    .m_size = sizeof(Names),
    .m_methods = methods,
    .m_slots = slots,
    .m_traverse = traverse,
    .m_clear = clear,
};

PyMODINIT_FUNC PyInit__loops(void)
{
    return PyModuleDef_Init(&definition);
}
