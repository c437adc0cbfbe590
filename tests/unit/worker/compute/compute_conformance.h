// The fixture of compute_test.cc, which every backend of Compute instantiates.
#pragma once

#include <gtest/gtest.h>

#include <memory>

#include "absl/status/statusor.h"
#include "common/model/compute.h"

namespace paramo {

struct Backend {
  const char* name;
  // FAILED_PRECONDITION means that the hardware is missing.
  std::function<absl::StatusOr<std::unique_ptr<Compute>>()> make;
};

class ComputeTest : public ::testing::TestWithParam<Backend> {
 protected:
  void SetUp() override {
    auto made = GetParam().make();
    if (absl::IsFailedPrecondition(made.status()))
      GTEST_SKIP() << made.status();
    ASSERT_TRUE(made.ok()) << made.status();
    compute_ = *std::move(made);
  }

  std::unique_ptr<Compute> compute_;
};

}  // namespace paramo
