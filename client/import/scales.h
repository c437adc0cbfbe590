// Finds the scales of quantized arrays by their names and shapes.
// docs/formats/table_files.md has the layouts.
#pragma once

#include <span>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "client/import/parts.h"

namespace paramo::client {

// Whether an array of this name seems to be a scale or a zero point.
bool DescribesQuantization(absl::string_view name);

// Sets the `scale` of each quantized part. `arrays` lists the other contents of
// the files, without the keys. It may also list the parts.
// Errors: INVALID_ARGUMENT  the layout is unknown, so the parts' numbers may
//                           not be the table's values
// Cost:   reads no file.
absl::Status FindScales(std::span<ImportPart> parts,
                        std::span<const ImportPart> arrays);

}  // namespace paramo::client
