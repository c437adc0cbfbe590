// Gives the worker's scoring code the rows of a loaded version.
#pragma once

#include "client/loading/loaded_version.h"
#include "common/scoring/published_model.h"

namespace paramo::serving {

// Reads only the rows that this process holds. Borrows `version`.
scoring::RowLookup LocalRowsOf(const LoadedVersion& version);

}  // namespace paramo::serving
