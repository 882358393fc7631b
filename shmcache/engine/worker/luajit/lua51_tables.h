/*
** Gives LuaJIT's tables the sizes and the places of numeric keys that they have in Lua 5.1 (see patches.mk).
**
** A table with holes has several valid lengths. Both interpreters search for one in the same way, starting at the end of
** the array part, so `#`, `unpack` and the table library agree if the array parts do. An array part changes its size
** only when the hash part is full, so the hash parts must agree too.
**
** LuaJIT's array part has a slot for the key 0, so n elements take n + 1 slots.
*/

#include "lj_tab.h"

/* Both zeros are one key. */
#undef hashnum
#define hashnum(t, o) \
  (&noderef((t)->node)[tviszero(o) ? 0 : ((o)->u32.lo + (o)->u32.hi) % ((t)->hmask | 1)])

static LJ_AINLINE uint32_t lua51_slots(uint32_t elements)
{
  return elements ? elements + 1 : 0;
}

/* Lua 5.1 rounds the number of a constructor's items up to four significant bits. */
static LJ_AINLINE uint32_t lua51_constructor_slots(uint32_t items)
{
  uint32_t shift = 0;
  for (; items >= 16; shift++)
    items = (items + 1) / 2;
  return lua51_slots(items << shift);
}

static LJ_AINLINE void lua51_resize(lua_State *L, GCtab *t, uint32_t slots, uint32_t hashed_keys)
{
  lj_tab_resize(L, t, slots, hsize2hbits(hashed_keys));
  /* LuaJIT has no hash part of one node. Two nodes, of which none counts as free, hold one number. */
  if (hashed_keys == 1)
    setfreetop(t, noderef(t->node), noderef(t->node));
}

/* Counts a key that could be in an array part. `ranks[r]` is for the keys above 2^(r-1), up to 2^r. */
static LJ_AINLINE void lua51_count(uint32_t *ranks, cTValue *key)
{
  lua_Number number = tvisnumber(key) ? numberVnum(key) : 0;
  if (number >= 1 && number < LJ_MAX_ASIZE && number == (uint32_t)number)
    ranks[number == 1 ? 0 : lj_fls((uint32_t)number - 1) + 1]++;
}

/* Makes room for a new key. The array part gets the largest power of two that is more than half full. */
static LJ_AINLINE void lua51_rehash(lua_State *L, GCtab *t, cTValue *key)
{
  uint32_t ranks[LJ_MAX_ABITS] = {0};
  uint32_t hashed_keys = 1, elements = 0, below = 0, in_array = 0, rank = 0, i;
  Node *nodes = noderef(t->node);
  lua51_count(ranks, key);
  for (i = 0; i < t->asize; i++) {
    if (i > 1u << rank)
      rank++;
    if (!tvisnil(arrayslot(t, i))) {
      hashed_keys++;
      ranks[rank] += i > 0;
    }
  }
  for (i = 0; i <= t->hmask; i++) {
    if (!tvisnil(&nodes[i].val)) {
      hashed_keys++;
      lua51_count(ranks, &nodes[i].key);
    }
  }
  for (rank = 0; rank < LJ_MAX_ABITS && (1u << rank) / 2 < hashed_keys; rank++) {
    below += ranks[rank];
    if (below > (1u << rank) / 2) {
      elements = 1u << rank;
      in_array = below;
    }
  }
  lua51_resize(L, t, lua51_slots(elements), hashed_keys - in_array);
}
