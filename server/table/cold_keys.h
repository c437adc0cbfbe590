// Which rows of a table only the store has, and where in the spill file they
// are too. Exact, so that a key that is not here was never pushed: it needs no
// look into the store, and a row that the store does not give back is known to
// be lost. About 26 bytes per row.
#pragma once

#include "server/store/row_spill.h"
#include "server/table/key_map.h"

namespace paramo {

using ColdKeys = KeyMap<SpillPlace>;

}  // namespace paramo
