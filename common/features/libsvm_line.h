// Parses one line of LIBSVM text, from a file or from a request:
//
//   [LABEL] [qid:N] INDEX:VALUE INDEX:VALUE ...  # comment
#pragma once

#include <cstddef>
#include <vector>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "common/features/example.h"

namespace paramo {

// Borrows the line. Threads: one.
class LibsvmLine {
 public:
  explicit LibsvmLine(absl::string_view line);

  // Empty for a blank line and for a comment.
  absl::string_view first_word() const { return first_word_; }

  // Sets the label, which may be empty, and the features, sorted by index. Call
  // it once. Errors: INVALID_ARGUMENT
  absl::Status Read(Example& example);

  // The column of the first word, or of the error of Read. Columns count from
  // 1, and 0 stands for the whole line.
  size_t column() const { return column_; }
  // Whether Read failed for the VALUE of a well-formed INDEX:VALUE.
  bool has_bad_number() const { return has_bad_number_; }

 private:
  absl::string_view NextWord();
  absl::Status ReadFeature(absl::string_view word, std::vector<Feature>& out);

  const absl::string_view line_;  // without the comment
  size_t end_ = 0;                // of the last word
  size_t column_ = 0;
  bool has_bad_number_ = false;
  absl::string_view first_word_;
};

// Sets `features` to those of one line, and ignores the label.
// Errors: INVALID_ARGUMENT
absl::Status ParseLibsvmFeatures(absl::string_view line,
                                 std::vector<Feature>& features);

}  // namespace paramo
