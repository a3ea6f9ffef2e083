/* The responses that a journal thread sends itself. See outbox.c. */

#ifndef BKCTL_OUTBOX_H
#define BKCTL_OUTBOX_H

#include "loops.h"

/* The part of a journal token that can be used without the GIL. It starts as zeros. */
typedef struct Response {
    struct Response *next;
    PyObject *outbox; /* a strong reference, or NULL if only the event loop can complete the token */
    const char *bytes; /* owned by the token */
    Py_ssize_t size;
    long long received_ns, count;
    int64_t sent_ns; /* 0 until it is sent */
} Response;

/* Fill in the response of a token, which may be any object. Return -1 on error. */
int find_response(const Names *names, PyObject *token, Response *response);

/* Allow sends again if the transport has written everything. Only the event loop may call this. Return -1 on error. */
int resume_outbox(PyObject *outbox);

/* Send the linked responses if that is cheaper than waking the event loop, and return whether all were sent.
 * `is_busy` means that further records wait for the journal. This does not need the GIL. */
int send_responses(Response *first, int is_busy);

/* Record the latency of a response that was sent, and append any other token to `left`. Return -1 on error. */
int finish_response(const Response *response, PyObject *token, PyObject *left);

#endif
