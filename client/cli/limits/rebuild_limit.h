// `paramo cluster rebuild-limit`: the bandwidth of rebuilds and moves.
#pragma once

#include <cstdint>
#include <string>

#include "client/cli/commands.h"

namespace paramo::cli {

// Describes a limit in one line. 0 means that there is none.
std::string RebuildLimitText(uint64_t bytes_per_second);

int RunClusterRebuildLimit(const Args& args);

}  // namespace paramo::cli
