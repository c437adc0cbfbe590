// Reader of delimited text with named columns: CSV, TSV and the Criteo layout.
#pragma once

#include "absl/status/status.h"
#include "worker/data/example_piece.h"
#include "worker/data/files/line_reader.h"
#include "worker/data/formats/csv_layout.h"
#include "worker/data/formats/row_report.h"

namespace paramo {

// Passes each row to `sink`, with its features in the order of their fields.
// docs/reference/input.md specifies the accepted forms.
// Errors: INVALID_ARGUMENT  "file:line: what is wrong"
//         those of `reader` and `sink`
absl::Status ReadCsv(LineReader& reader, const ExampleFormat& format,
                     const PieceSink& sink, RowCounts& counts);

// As ReadCsv, for a `reader` that starts at a row behind the header.
absl::Status ReadCsvRows(LineReader& reader, const ExampleFormat& format,
                         const CsvLayout& layout, const PieceSink& sink,
                         RowCounts& counts);

}  // namespace paramo
