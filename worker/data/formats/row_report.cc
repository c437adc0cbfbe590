#include "worker/data/formats/row_report.h"

#include "absl/strings/str_cat.h"
#include "common/base/log.h"

namespace paramo {
namespace {

// In the order of Oddity.
constexpr struct {
  const char* what;
  const char* advice;
} kOddityTexts[] = {
    {"lines skipped before the header", ""},
    {"blank rows skipped", ""},
    {"blank or comment lines that get no score", ""},
    {"empty rows scored as missing values", ""},
    {"rows skipped because they equal the header", ""},
    {"rows that equal the header and are scored as values", ""},
    {"rows that name a column and are read as data",
     ". A header must name all needed columns as data.columns does"},
    {"lines read as part of a quoted value on an earlier line",
     ". If these are rows of their own, set `data.quote: none`, or "
     "`data.escape: '\\'` for backslash escapes"},
    {"rows with a multi-valued cell in brackets",
     ". This model keeps the brackets as part of the values; a new model reads "
     "such cells as lists"},
    {"rows that look like totals and are read as examples",
     ". Remove the total rows of a spreadsheet"},
};
static_assert(std::size(kOddityTexts) == static_cast<size_t>(Oddity::kCount));

constexpr uint64_t kReportedFiles = 10;

void LogOddity(size_t oddity, const std::string& text) {
  if (static_cast<Oddity>(oddity) == Oddity::kBlankRow) {
    LogInfo("%s", text);
  } else {
    LogWarning("%s", text);
  }
}

}  // namespace

bool ReportLimit::Admit(size_t oddity) {
  uint64_t earlier = 0;
  {
    const MutexLock lock(mu_);
    earlier = files_[oddity]++;
  }
  if (earlier == kReportedFiles) {
    LogOddity(oddity, absl::StrCat("more than ", kReportedFiles, " files have ",
                                   kOddityTexts[oddity].what,
                                   "; the other files are not listed"));
  }
  return earlier < kReportedFiles;
}

RowReport::~RowReport() {
  const MutexLock lock(mu_);
  for (size_t i = 0; i < logged_.size(); ++i) {
    if (total_.entries[i].count > logged_[i]) Log(i, " in all blocks read");
  }
}

void RowReport::Add(uint64_t block, const RowCounts& counts) {
  const MutexLock lock(mu_);
  if (!blocks_.insert(block).second) return;
  for (size_t i = 0; i < logged_.size(); ++i) {
    if (logged_[i] > 0) {
      total_.entries[i].count += counts.entries[i].count;
    } else if (counts.entries[i].count > 0) {
      total_.entries[i] = counts.entries[i];
      if (limit_->Admit(i)) {
        Log(i, "");
      } else {
        logged_[i] = UINT64_MAX;  // also silences the destructor
      }
    }
  }
}

void RowReport::Log(size_t oddity, const char* scope) {
  const RowCounts::Entry& entry = total_.entries[oddity];
  logged_[oddity] = entry.count;
  const std::string text = absl::StrCat(
      path_, ": ", kOddityTexts[oddity].what, ": ", entry.count, scope,
      " (first at ", entry.first, ")", kOddityTexts[oddity].advice);
  LogOddity(oddity, text);
}

}  // namespace paramo
