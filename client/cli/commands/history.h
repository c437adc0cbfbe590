// The commands that show what the coordinator remembers.
#pragma once

#include "client/cli/commands.h"

namespace paramo::cli {

int RunHistory(const Args& args);
int RunClusterEvents(const Args& args);

}  // namespace paramo::cli
