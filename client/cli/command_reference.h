// Generates docs/reference/commands.md from the list of commands.
#pragma once

#include <string>

namespace paramo::cli {

std::string FormatReference();

}  // namespace paramo::cli
