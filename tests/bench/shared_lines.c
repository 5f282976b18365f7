/* A Valgrind tool that counts how often a cache line is written by another thread than the one before.
 *
 * On real cores, each such write moves the line between caches. It counts only while the file `count`
 * exists in the program's directory, which leaves out startup and warm-up.
 * cores.py builds and runs it. It does not see what the kernel writes.
 */
#include "pub_tool_basics.h"
#include "pub_tool_vki.h"

#include "pub_tool_execontext.h"
#include "pub_tool_hashtable.h"
#include "pub_tool_libcfile.h"
#include "pub_tool_libcprint.h"
#include "pub_tool_machine.h"
#include "pub_tool_mallocfree.h"
#include "pub_tool_threadstate.h"
#include "pub_tool_tooliface.h"

#define LINE_BITS 6
#define REPORTED_MOVES_MIN 64

typedef struct Line {
    struct Line *next;
    UWord key;
    ThreadId writer;
    ULong moves;
    ExeContext *where;
} Line;

static VgHashTable *lines;
static Bool is_counting;

static VG_REGPARM(1) void on_write(Addr address) {
    if (!is_counting) return;
    ThreadId thread = VG_(get_running_tid)();
    Line *line = VG_(HT_lookup)(lines, address >> LINE_BITS);
    if (!line) {
        line = VG_(calloc)("line", 1, sizeof(Line));
        line->key = address >> LINE_BITS;
        VG_(HT_add_node)(lines, line);
    } else if (line->writer != thread && ++line->moves == REPORTED_MOVES_MIN) {
        line->where = VG_(record_ExeContext)(thread, 0);
    }
    line->writer = thread;
}

static void before_system_call(ThreadId thread, UInt number, UWord *arguments, UInt count) {
    struct vg_stat status;
    is_counting = !sr_isError(VG_(stat)("count", &status));
}

static void after_system_call(ThreadId thread, UInt number, UWord *arguments, UInt count, SysRes result) {}

static IRExpr *written_address(const IRStmt *statement) {
    switch (statement->tag) {
    case Ist_Store: return statement->Ist.Store.addr;
    case Ist_StoreG: return statement->Ist.StoreG.details->addr;
    case Ist_CAS: return statement->Ist.CAS.details->addr;
    default: return NULL;
    }
}

static IRSB *instrument(VgCallbackClosure *closure, IRSB *block, const VexGuestLayout *layout,
                        const VexGuestExtents *extents, const VexArchInfo *host, IRType guest_word, IRType host_word) {
    IRSB *counted = deepCopyIRSBExceptStmts(block);
    for (Int at = 0; at < block->stmts_used; at++) {
        IRExpr *address = written_address(block->stmts[at]);
        if (address) {
            IRDirty *call = unsafeIRDirty_0_N(1, "on_write", VG_(fnptr_to_fnentry)(on_write), mkIRExprVec_1(address));
            addStmtToIRSB(counted, IRStmt_Dirty(call));
        }
        addStmtToIRSB(counted, block->stmts[at]);
    }
    return counted;
}

static void report(Int exit_code) {
    ULong total = 0;
    VG_(HT_ResetIter)(lines);
    for (Line *line; (line = VG_(HT_Next)(lines));) {
        total += line->moves;
        if (!line->where) continue;
        VG_(umsg)("moves: %llu\n", line->moves);
        VG_(pp_ExeContext)(line->where);
    }
    VG_(umsg)("total: %llu\n", total);
}

static void start(void) { lines = VG_(HT_construct)("lines"); }

static void describe(void) {
    VG_(details_name)("shared_lines");
    VG_(details_description)("counts cache lines that move between threads");
    VG_(details_copyright_author)("Pontoon");
    VG_(details_bug_reports_to)("Pontoon");
    VG_(basic_tool_funcs)(start, instrument, report);
    VG_(needs_syscall_wrapper)(before_system_call, after_system_call);
}

VG_DETERMINE_INTERFACE_VERSION(describe)
