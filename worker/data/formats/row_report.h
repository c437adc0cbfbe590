// Counts and logs the rows of a text file that are skipped or may be misread.
#pragma once

#include <array>
#include <cstdint>
#include <memory>
#include <set>
#include <string>
#include <utility>

#include "common/base/mutex.h"
#include "worker/data/files/line_reader.h"
#include "worker/data/formats/other_separators.h"

namespace paramo {

enum class Oddity {
  kTitleLine,
  kBlankRow,         // skipped in training
  kUnscoredRow,      // blank or a comment, in a file to predict
  kBlankValue,       // only missing values, in a file to predict
  kRepeatedHeader,   // skipped
  kValueLikeHeader,  // the only column, in a file to predict
  kRowLikeHeader,    // with data.columns
  kMultiLineValue,
  kListSyntax,
  kTotalRow,
  kCount
};

// The oddities of one block.
struct RowCounts {
  struct Entry {
    uint64_t count = 0;
    std::string first;  // its place
  };

  void Add(Oddity oddity, const LineReader& reader, size_t line,
           uint64_t count = 1) {
    Entry& entry = entries[static_cast<size_t>(oddity)];
    if (entry.count == 0 && count > 0) entry.first = reader.Describe(line);
    entry.count += count;
  }

  // Adds the counts of the rows that follow.
  void Append(const RowCounts& later) {
    for (size_t i = 0; i < entries.size(); ++i) {
      if (entries[i].count == 0) entries[i].first = later.entries[i].first;
      entries[i].count += later.entries[i].count;
    }
    AddSeparators(later.separators, separators);
  }

  std::array<Entry, static_cast<size_t>(Oddity::kCount)> entries;
  ColumnSeparators separators;
  absl::Status misread;  // for BlockRead; set after the last Append
};

// Limits the number of files that log each oddity, because a data set may have
// thousands of similar files. Threads: any.
class ReportLimit {
 public:
  // Counts a file with `oddity`, and returns whether that file may log it.
  // The first refusal is logged.
  bool Admit(size_t oddity);

 private:
  Mutex mu_;
  std::array<uint64_t, static_cast<size_t>(Oddity::kCount)> files_
      ABSL_GUARDED_BY(mu_) = {};
};

// Logs each oddity of a file after the first block that has it, and again on
// destruction if its count has grown. Threads: any.
class RowReport {
 public:
  RowReport(std::string path, std::shared_ptr<ReportLimit> limit)
      : path_(std::move(path)), limit_(std::move(limit)) {}
  ~RowReport();

  // A block that is read again is not counted again.
  void Add(uint64_t block, const RowCounts& counts);

 private:
  void Log(size_t oddity, const char* scope) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  const std::string path_;
  const std::shared_ptr<ReportLimit> limit_;  // shared by a listing's files
  Mutex mu_;
  std::set<uint64_t> blocks_ ABSL_GUARDED_BY(mu_);
  RowCounts total_ ABSL_GUARDED_BY(mu_);
  std::array<uint64_t, static_cast<size_t>(Oddity::kCount)> logged_
      ABSL_GUARDED_BY(mu_) = {};
};

}  // namespace paramo
