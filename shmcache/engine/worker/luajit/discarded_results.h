/*
** Tells a C function whether the script can see its result (see patches.mk). In doubt, the answer is that it can.
*/

#include "lj_frame.h"

#define SCANNED_INSTRUCTIONS_MAX 64

/* The parser moves a return that precedes a closure to the function's end, and leaves a jump. This undoes that move. */
static BCIns original_instruction(const BCIns *pc)
{
  const BCIns *target = bc_op(*pc) == BC_UCLO ? pc + 1 + bc_j(*pc) : pc;
  return bc_isret_or_tail(bc_op(*target)) ? *target : *pc;
}

/*
** Whether the code from `pc` on may read the slot that a call has just filled. That slot is a temporary or a new local
** variable, so all its uses follow the call, within the enclosing `for` loop or function. Jumps do not matter.
*/
static int may_read_slot(GCproto *function, const BCIns *pc, BCReg slot)
{
  const BCIns *first = pc;
  for (; pc < proto_bc(function) + function->sizebc; pc++) {
    BCIns code = original_instruction(pc);
    BCOp op = bc_op(code);
    BCReg a = bc_a(code), b = bc_b(code), c = bcmode_hasd(op) ? bc_d(code) : bc_c(code);
    /* A closure may capture the slot. */
    if (op == BC_FNEW || pc - first == SCANNED_INSTRUCTIONS_MAX) return 1;
    switch (op) {
    case BC_JMP: case BC_UCLO: case BC_LOOP: case BC_RET0:
      break;
    case BC_FORL:
      if (slot >= a) return slot < a + FORL_EXT;
      break;
    case BC_ITERC: case BC_ITERN:
      /* The iterator and its two arguments lie below A. */
      if (slot + 3 >= a) return slot < a;
      break;
    case BC_CAT:
      if (b <= slot && slot <= c) return 1;
      break;
    default:
      if ((bcmode_a(op) == BCMbase || bcmode_a(op) == BCMrbase) && a <= slot) return 1;
      if (bcmode_a(op) == BCMvar && a == slot) return 1;
      if (bcmode_b(op) == BCMvar && b == slot) return 1;
      if (bcmode_c(op) == BCMvar && c == slot) return 1;
    }
  }
  return 0;
}

/* A tail call reuses its caller's frame, so the frame always leads to the instruction that receives the result. */
LUA_API int shmcache_is_result_discarded(lua_State *L)
{
  cTValue *frame = L->base - 1;
  BCReg position = 0;
  BCIns call;
  /* The sandbox's pcall and xpcall pass the result on, after `true`. A coroutine's first frame has the same type. */
  for (; frame_typep(frame) == FRAME_CP; position++) {
    frame = frame_prevd(frame);
    if (frame <= tvref(L->stack) + LJ_FR2) return 0;
  }
  /* Callbacks of C functions, and metamethods. */
  if (!frame_islua(frame)) return 0;
  call = frame_pc(frame)[-1];
  /* B is the number of results plus one, or 0 for all of them. */
  if ((bc_op(call) != BC_CALL && bc_op(call) != BC_CALLM) || bc_b(call) == 0) return 0;
  if (position >= bc_b(call) - 1) return 1;
  return !may_read_slot(funcproto(frame_func(frame_prevl(frame))), frame_pc(frame), bc_a(call) + position);
}
