// GoogleTest's main, for every test program. A suite whose set-up failed has
// its tests "skipped", and CTest takes a skipped test for no failure: here it
// ends the program.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <csignal>
#include <cstdio>
#include <cstdlib>

namespace {

class SuiteGuard : public testing::EmptyTestEventListener {
  void OnTestSuiteEnd(const testing::TestSuite& suite) override {
    if (!suite.ad_hoc_test_result().Failed()) return;
    std::fprintf(stderr, "set-up or tear-down of %s failed\n", suite.name());
    std::abort();
  }
};

// StopSignal and cli::Interrupt never unblock their signals, and later tests
// would inherit that mask.
class SignalMaskGuard : public testing::EmptyTestEventListener {
  void OnTestStart(const testing::TestInfo&) override {
    pthread_sigmask(SIG_SETMASK, nullptr, &mask_);
  }
  void OnTestEnd(const testing::TestInfo&) override {
    pthread_sigmask(SIG_SETMASK, &mask_, nullptr);
  }

  sigset_t mask_ = {};
};

}  // namespace

int main(int argc, char** argv) {
  testing::InitGoogleMock(&argc, argv);  // GoogleTest's too
  auto& listeners = testing::UnitTest::GetInstance()->listeners();
  listeners.Append(new SuiteGuard);
  listeners.Append(new SignalMaskGuard);
  return RUN_ALL_TESTS();
}
