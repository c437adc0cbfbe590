// Keeps the text of the data's cells in the worker's own log. A cluster gets
// only hashes of the data, and shows its errors to everybody who can read it.
#pragma once

#include <string>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"

namespace paramo {

// Returns `status` for the coordinator. An error about the data keeps its file,
// line, column, cause and advice, and loses all other text that it quotes.
absl::Status WithoutCells(const absl::Status& status);

// The same for the message of such an error, or the problem of a bad row.
std::string DropCells(absl::string_view message);

}  // namespace paramo
