// Non-ASCII text from data files: its normal form, and its form in messages.
#pragma once

#include <cstddef>
#include <string>

#include "absl/strings/string_view.h"

namespace paramo {

bool IsUtf8(absl::string_view text);

// Returns `text` as UTF-8 in normalization form C, with plain spaces for
// no-break spaces. Text that is not UTF-8 is read as Windows-1252, which
// includes Latin-1.
std::string NormalizeText(absl::string_view text);

// Drops white space and no-break spaces (U+00A0) at both ends.
absl::string_view StripPadding(absl::string_view text);

// Returns about `bytes_max` bytes of `text` for a message. Invisible characters
// and bytes that are not UTF-8 are escaped.
std::string Readable(absl::string_view text, size_t bytes_max);

// Shortens, escapes and quotes text from a file for a message.
std::string Quoted(absl::string_view text);

}  // namespace paramo
