#include "common/blob/interruptible_store.h"

#include <gtest/gtest.h>

#include <memory>
#include <thread>

namespace paramo {
namespace {

TEST(StoreInterrupter, ReportsAnOperationOnlyWhileItIsInProgress) {
  const StoreInterrupter interrupter;
  const auto hang = [&]() -> absl::StatusOr<std::unique_ptr<BlobStore>> {
    while (interrupter.LongestWait() == absl::ZeroDuration()) {
      std::this_thread::yield();
    }
    return absl::NotFoundError("no store");
  };
  EXPECT_TRUE(absl::IsNotFound(interrupter.Open(hang).status()));
  EXPECT_EQ(interrupter.LongestWait(), absl::ZeroDuration());
}

}  // namespace
}  // namespace paramo
