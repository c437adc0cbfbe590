// Checks UTF-8 text, normalizes it, and escapes it for messages.
#pragma once

#include <cstddef>
#include <string>

#include "absl/strings/string_view.h"

namespace paramo {

// Returns the position of the first byte that is not UTF-8 (RFC 3629), or npos.
size_t FindInvalidUtf8(absl::string_view text);
bool IsUtf8(absl::string_view text);

// As FindInvalidUtf8, but also finds control characters. With `lines`, tab,
// line feed and carriage return are allowed.
size_t FindBadText(absl::string_view text, bool lines);

// Returns the position of the first space that is not ASCII, such as U+00A0 or
// U+3000, or npos. `text` is UTF-8.
size_t FindNonAsciiSpace(absl::string_view text);

// Returns `text` as UTF-8 in normalization form C, with plain spaces for
// no-break spaces. Bytes that are not UTF-8 are read as Windows-1252, because
// the stored keys of binary values, as in Parquet, depend on that.
std::string NormalizeText(absl::string_view text);

// Drops white space and no-break spaces (U+00A0) at both ends.
absl::string_view StripPadding(absl::string_view text);

// Returns about `bytes_max` bytes of `text` for a message. Invisible characters
// and bytes that are not UTF-8 are escaped.
std::string Readable(absl::string_view text, size_t bytes_max);

// Shortens, escapes and quotes text from a file for a message. Only the first
// and the last character of the result are backticks.
std::string Quoted(absl::string_view text, size_t bytes_max = 48);

}  // namespace paramo
