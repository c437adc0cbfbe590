// Reader of LIBSVM files: sparse examples of two classes as text.
#pragma once

#include "absl/status/status.h"
#include "worker/data/example_piece.h"
#include "worker/data/files/line_reader.h"
#include "worker/data/formats/row_report.h"

namespace paramo {

// Passes each example to `sink`, with its features sorted by index. A line is
//
//   LABEL [qid:N] INDEX:VALUE INDEX:VALUE ...  # comment
//
// Blank lines, comments and query ids are skipped.
//
// Errors: INVALID_ARGUMENT  "file:line:column: what is wrong"
//         those of `reader` and `sink`
// Source: C.-C. Chang, C.-J. Lin, "LIBSVM", README.
absl::Status ReadLibsvm(LineReader& reader, const ExampleFormat& format,
                        const PieceSink& sink, RowCounts& counts);

}  // namespace paramo
