# Patches LuaJIT's copy in OUT_DIR, mainly so that scripts get the results of Lua 5.1. build.rs adds these rules to LuaJIT's Makefile.

# $(call edit,OLD,NEW) replaces a text in the target's source file. The build fails if a newer LuaJIT lacks that text.
edit = grep -q '$(1)' $*.c && sed 's/$(1)/$(2)/' $*.c > $*.new && mv $*.new $*.c
comma := ,
include_tables = $(call edit,include "lj_tab.h",include "lua51_tables.h")

HEADERS := discarded_results.h lua51_tables.h
PATCHED := lj_api lj_lib lj_parse lj_str lj_tab
$(PATCHED:%=%.o): %.o: %.patched
$(PATCHED:%=%.patched): %.patched: $(HEADERS)
	$($*_edits)
	touch $@

$(HEADERS):
	cp ../../$@ $@

# The C API gets one more function.
define lj_api_edits
$(call edit,include "lj_frame.h",include "discarded_results.h")
endef

# An integer argument is cut to 64 bits, and then wraps around.
define lj_lib_edits
$(call edit,int32_t i = lj_num2int(numV(o));,int32_t i = (int32_t)(int64_t)numV(o);)
endef

# A string's ID decides its place in a table, and so the order of `pairs`, cjson and cmsgpack. LuaJIT takes IDs from a
# counter, so that order would depend on all earlier scripts.
define lj_str_edits
$(call edit,s->sid = g->str.id++;,s->sid = hash_dense(0$(comma) hash_sparse(0$(comma) str$(comma) len)$(comma) str$(comma) len);)
endef

# A constructor sizes its table by the number of its items.
define lj_parse_edits
$(include_tables)
$(call edit,needarr = 1; else nhash++;,nhash++; else nhash++;)
$(call edit,if (!needarr) narr = 0;,if (!(narr = lua51_constructor_slots(narr - 1 - vcall))) {})
$(call edit,else if (narr < 3) narr = 3;,)
$(call edit,if (needarr && t->asize < narr),)
$(call edit,lj_tab_reasize(fs->L. t. narr-1);,lua51_resize(fs->L$(comma) t$(comma) lua51_constructor_slots(narr - 1 - vcall)$(comma) nhash);)
endef

# A table grows by Lua 5.1's rule, reinserts its keys from the last node down, and gets no spare slot for `{...}`.
define lj_tab_edits
$(include_tables)
$(call edit,rehashtab(L. t. key);,lua51_rehash(L$(comma) t$(comma) key);)
$(call edit,oldnode\[i\],oldnode[oldhmask - i])
$(call edit,nasize+1,nasize)
endef
