// What editors and web pages do to the text of a YAML file.
#pragma once

#include <string>

#include "absl/strings/string_view.h"

namespace paramo {

// With or without a byte order mark.
bool LooksLikeUtf16(absl::string_view text);

// Returns `text` with line feeds for CR line ends, and plain spaces for the
// no-break and wide spaces that indent or separate values. Those inside a
// value stay, since they may be part of a name.
std::string WithPlainSpacing(absl::string_view text);

bool HasTabIndent(absl::string_view text);

}  // namespace paramo
