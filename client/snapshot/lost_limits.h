// Tells the user when a restored table lacks the limits of the one it replaces.
#pragma once

#include <string>
#include <vector>

#include "paramo/spec.h"

namespace paramo::client {

// Adds a warning with the command that sets the limits again, if `restored`
// bounds its size less strictly than `live`. An operator may have set them.
void WarnOfLostLimits(const TableSpec& live, const TableSpec& restored,
                      std::vector<std::string>& warnings);

}  // namespace paramo::client
