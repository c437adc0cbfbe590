// Output for a person at a terminal.
#pragma once

#include <cstddef>
#include <string>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "common/health/checks.h"

namespace paramo::cli {

// Returns the columns of the terminal on stdout, or 0 if there is no terminal.
size_t FindTerminalColumns();

// Lists the findings in lines of up to `columns` bytes. Words are never cut.
std::string WrapFindings(const std::vector<health::Finding>& findings,
                         size_t columns);

// Prints the result of `render` every two seconds, until stdout is closed. In a
// terminal, each result replaces the last one if `redraws` is set. An error
// goes to stderr and does not end the loop.
void Watch(bool redraws,
           absl::FunctionRef<absl::StatusOr<std::string>()> render);

}  // namespace paramo::cli
