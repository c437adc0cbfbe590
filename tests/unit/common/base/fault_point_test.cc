#include "common/base/fault_point.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <chrono>
#include <cstdlib>
#include <filesystem>
#include <future>
#include <optional>
#include <string>

#include "tests/kit/fault_hold.h"

namespace paramo {
namespace {

constexpr char kPoint[] = "test.work.place";

// The kit's TempDir would link the client into the tests of common/base.
class FaultTestDir {
 public:
  FaultTestDir() { EXPECT_NE(::mkdtemp(path_.data()), nullptr); }
  ~FaultTestDir() { std::filesystem::remove_all(path_); }
  FaultTestDir(const FaultTestDir&) = delete;
  FaultTestDir& operator=(const FaultTestDir&) = delete;

  const std::string& path() const { return path_; }

 private:
  std::string path_ = testing::TempDir() + "paramo-faults-XXXXXX";
};

std::future<void> ArriveOnAThread() {
  return std::async(std::launch::async, [] { FaultPoint(kPoint); });
}

bool HasPassed(const std::future<void>& arrival) {
  return arrival.wait_for(std::chrono::seconds(0)) == std::future_status::ready;
}

std::string PointOf(pid_t pid) {
  return std::string(kPoint) + "@" + std::to_string(pid);
}

// Exits with the number of arrivals at a point that is held, plus 10 if the
// points are on.
[[noreturn]] void ExitWithArrivals(const char* directory) {
  const FaultHold hold(directory, kPoint);
  IsFaultPointHeld(kPoint);
  ::_exit(static_cast<int>(hold.arrivals()) + (FaultPointsAreOn() ? 10 : 0));
}

// This style runs the program again, so that it reads its environment.
TEST(FaultPointDeathTest, IsOffUnlessTheProcessStartsWithTheVariable) {
  GTEST_FLAG_SET(death_test_style, "threadsafe");
  // The child repeats these statements, and uses its parent's directory.
  std::optional<FaultTestDir> directory;
  if (std::getenv("FAULT_TEST_DIR") == nullptr) {
    ::setenv("FAULT_TEST_DIR", directory.emplace().path().c_str(), 1);
  }
  const char* path = std::getenv("FAULT_TEST_DIR");
  EXPECT_EXIT(ExitWithArrivals(path), testing::ExitedWithCode(0), "");
  ::setenv("PARAMO_FAULT_DIR", path, 1);
  EXPECT_EXIT(ExitWithArrivals(path), testing::ExitedWithCode(11), "");
  ::unsetenv("PARAMO_FAULT_DIR");
  ::unsetenv("FAULT_TEST_DIR");
}

class FaultPointTest : public testing::Test {
 protected:
  FaultPointTest() { EnableFaultPoints(path_); }

  const FaultTestDir directory_;
  const std::string path_ = directory_.path();
};

TEST_F(FaultPointTest, PassesAPointThatNoTestHolds) {
  const FaultHold other(path_, "test.work.other");
  FaultPoint(kPoint);
  EXPECT_FALSE(IsFaultPointHeld(kPoint));
  EXPECT_EQ(other.arrivals(), 0);
}

// After 50 ms without a change, the process keeps a listing of the directory.
TEST_F(FaultPointTest, NoticesAHoldAfterAQuietTime) {
  const auto end =
      std::chrono::steady_clock::now() + std::chrono::milliseconds(120);
  do {
    ASSERT_FALSE(IsFaultPointHeld(kPoint));
  } while (std::chrono::steady_clock::now() < end);
  const FaultHold hold(path_, kPoint);
  EXPECT_TRUE(IsFaultPointHeld(kPoint));
}

TEST_F(FaultPointTest, BlocksUntilTheHoldIsReleased) {
  std::optional<FaultHold> hold(std::in_place, path_, kPoint);
  std::future<void> arrival = ArriveOnAThread();
  EXPECT_EQ(hold->Wait(), ::getpid());
  EXPECT_FALSE(HasPassed(arrival));
  hold.reset();
  arrival.get();
}

TEST_F(FaultPointTest, LetsTheAllowedArrivalsPass) {
  FaultHold hold(path_, kPoint, /*allowed=*/2);
  FaultPoint(kPoint);
  FaultPoint(kPoint);
  std::future<void> third = ArriveOnAThread();
  EXPECT_EQ(hold.Wait(), ::getpid());
  EXPECT_FALSE(HasPassed(third));
  hold.Allow();
  third.get();
  EXPECT_TRUE(IsFaultPointHeld(kPoint));
  EXPECT_EQ(hold.arrivals(), 4);
}

TEST_F(FaultPointTest, HoldsOnlyTheNamedProcess) {
  const FaultHold parent(path_, PointOf(::getppid()));
  EXPECT_FALSE(IsFaultPointHeld(kPoint));
  const FaultHold all(path_, kPoint, /*allowed=*/1);
  const FaultHold own(path_, PointOf(::getpid()));
  EXPECT_TRUE(IsFaultPointHeld(kPoint));
  EXPECT_EQ(parent.arrivals(), 0);
  EXPECT_EQ(all.arrivals(), 0);
  EXPECT_EQ(own.arrivals(), 1);
}

TEST_F(FaultPointTest, ANewHoldDoesNotCatchAReleasedArrival) {
  std::optional<FaultHold> hold(std::in_place, path_, kPoint);
  std::future<void> arrival = ArriveOnAThread();
  EXPECT_EQ(hold->Wait(), ::getpid());
  hold.emplace(path_, kPoint);
  arrival.get();
  EXPECT_EQ(hold->arrivals(), 0);
  EXPECT_TRUE(IsFaultPointHeld(kPoint));
}

TEST_F(FaultPointTest, AskingCountsAsAnArrivalAndDoesNotBlock) {
  {
    const FaultHold hold(path_, kPoint, /*allowed=*/1);
    EXPECT_FALSE(IsFaultPointHeld(kPoint));
    EXPECT_TRUE(IsFaultPointHeld(kPoint));
    EXPECT_EQ(hold.arrivals(), 2);
  }
  EXPECT_FALSE(IsFaultPointHeld(kPoint));
}

}  // namespace
}  // namespace paramo
