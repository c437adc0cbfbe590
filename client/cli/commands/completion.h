// `paramo completion`: prints a script with which a shell completes commands
// and flags.
#pragma once

#include "client/cli/commands.h"

namespace paramo::cli {

int RunCompletion(const Args& args);

}  // namespace paramo::cli
