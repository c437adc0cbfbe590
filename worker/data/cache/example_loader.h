// Fills an ExampleStore from blocks of the data, on the store's threads.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <utility>

#include "absl/status/status.h"
#include "common/features/column_profile.h"
#include "worker/data/bad_rows/bad_row_guard.h"
#include "worker/data/bad_rows/bad_row_report.h"
#include "worker/data/cache/cache_forecast.h"
#include "worker/data/example_store.h"
#include "worker/data/files/example_files.h"
#include "worker/data/label_set.h"
#include "worker/data/phase_progress.h"
#include "worker/data/split/row_hashes.h"

namespace paramo {

// What the fingerprints and the split need to know of an example.
struct ExampleDigest {
  absl::string_view label;  // as written
  float weight = 1;
  size_t features = 0;
  uint64_t features_hash = 0;  // of the bytes of Example::features
  RowHash row;
  uint64_t group = 0;
};

// Borrows the format, the labels and the store. Threads: one at a time.
class ExampleLoader {
 public:
  using Visit = std::function<absl::Status(const ExampleDigest&, Label)>;

  ExampleLoader(const ExampleFormat& format, LabelSet& labels,
                ExampleStore& store, CacheForecast forecast)
      : format_(format),
        labels_(labels),
        store_(store),
        forecast_(std::move(forecast)) {}

  // Appends the examples of `block` to the store, and visits them in order on
  // the calling thread. Without a `guard`, any number of rows may be skipped,
  // and the block is not judged again.
  // Errors: FAILED_PRECONDITION if the block is evidently misread; those of
  //         ReadBlock, LabelSet, ExampleStore, CacheForecast, PhaseProgress,
  //         `visit` and `guard`.
  absl::Status Load(const DataBlock& block, const Visit& visit,
                    BadRowGuard* guard = nullptr);

  // Ends the progress line of the blocks that were loaded so far.
  void FinishPhase();

  CacheForecast& forecast() { return forecast_; }

  // Of the block that was loaded last; empty for test data.
  const ColumnProfiles& profiles() const { return profiles_; }
  // Of the block that was loaded last.
  const BlockBadRows& bad_rows() const { return bad_rows_; }

 private:
  const ExampleFormat& format_;
  const RowHasher hasher_{format_};
  LabelSet& labels_;
  ExampleStore& store_;
  CacheForecast forecast_;
  std::optional<PhaseProgress> progress_;
  ColumnProfiles profiles_;
  BlockBadRows bad_rows_;
  SeparatorCheck separators_{format_};
  uint64_t input_bytes_ = 0;  // of the blocks that were loaded
};

}  // namespace paramo
