// Checks that the coordinator's callers measure timeouts on the clock that they
// are given. Each timeout is a day, which only a FakeClock lets pass.
#include <netinet/in.h>
#include <sys/socket.h>

#include <future>
#include <string>

#include "absl/strings/str_cat.h"
#include "client/collective/rendezvous_internal.h"
#include "client/core/control/control.h"
#include "client/core/control/tried.h"
#include "common/base/check.h"
#include "common/base/descriptor.h"
#include "common/clock/clock.h"
#include "gtest/gtest.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"
#include "server/coordinator/kv/etcd_kv.h"
#include "server/service/control/coordinator_link.h"
#include "tests/kit/wait.h"

namespace paramo {
namespace {

constexpr absl::Duration kOneDay = absl::Hours(24);

class InjectedClockTest : public testing::Test {
 protected:
  // A socket that is bound but does not listen refuses every connection.
  InjectedClockTest() {
    sockaddr_in name = {};
    name.sin_family = AF_INET;
    name.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    socklen_t size = sizeof(name);
    auto* generic = reinterpret_cast<sockaddr*>(&name);
    PARAMO_CHECK(bind(socket_.get(), generic, size) == 0);
    PARAMO_CHECK(getsockname(socket_.get(), generic, &size) == 0);
    address_ = absl::StrCat("127.0.0.1:", ntohs(name.sin_port));
  }

  // Returns the result of `call`, and advances the clock while it runs.
  template <typename Call>
  absl::Status WhileDaysPass(const Call& call) {
    std::future<absl::Status> result = std::async(std::launch::async, call);
    PARAMO_CHECK(WaitUntil([&] {
      clock_.Advance(kOneDay);
      return result.wait_for(std::chrono::seconds(0)) ==
             std::future_status::ready;
    }));
    return result.get();
  }

  CoordinatorLink::Options LinkOptions() const {
    CoordinatorLink::Options options;
    options.coordinators = {address_};
    return options;
  }

  const Descriptor socket_{socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0)};
  std::string address_;
  FakeClock clock_;
};

TEST_F(InjectedClockTest, ControlRetriesACallUntilItsTimeout) {
  client::Control control({address_}, nullptr, clock_);
  const absl::Status status =
      WhileDaysPass([&] { return control.ListTables(kOneDay).status(); });
  EXPECT_FALSE(status.ok());
  EXPECT_GE(client::TriedOf(status).elapsed, kOneDay);
}

TEST_F(InjectedClockTest, ControlStopsAskingForTheState) {
  client::Control control({address_}, nullptr, clock_);
  const absl::Status status =
      WhileDaysPass([&] { return control.State(kOneDay).status(); });
  EXPECT_TRUE(absl::IsUnavailable(status) || absl::IsDeadlineExceeded(status))
      << status;
}

TEST_F(InjectedClockTest, GroupMemberStopsWaitingForAGeneration) {
  const client::Control control({address_}, nullptr, clock_);
  GroupOptions options;
  options.name = "group";
  options.timeout = absl::ToChronoMilliseconds(kOneDay);
  const absl::Status status = WhileDaysPass([&] {
    collective::Rendezvous rendezvous(control, options, address_, clock_);
    return rendezvous.AwaitGeneration(/*step=*/0).status();
  });
  EXPECT_TRUE(absl::IsDeadlineExceeded(status)) << status;
}

TEST_F(InjectedClockTest, EtcdStoreStopsAskingForALease) {
  EtcdKvOptions options;
  options.endpoints = {address_};
  options.prefix = "/paramo/test/";
  options.call_timeout = kOneDay;
  const auto store = OpenEtcdKv(options, clock_);
  ASSERT_TRUE(store.ok()) << store.status();
  const absl::Status status = WhileDaysPass(
      [&] { return (*store)->GrantLease(absl::Seconds(2)).status(); });
  EXPECT_TRUE(absl::IsUnavailable(status)) << status;
}

TEST_F(InjectedClockTest, ServerStopsRegistering) {
  CoordinatorLink link(LinkOptions(), clock_);
  const absl::Status status =
      WhileDaysPass([&] { return link.Register(kOneDay).status(); });
  EXPECT_TRUE(absl::IsUnavailable(status)) << status;
}

TEST_F(InjectedClockTest, ServerMeasuresHowLongItsCoordinatorIsLost) {
  CoordinatorLink link(LinkOptions(), clock_);
  link.Start([](const auto&) {}, [](v1::HeartbeatRequest&) {});
  ASSERT_TRUE(WaitUntil([&] {
    clock_.Advance(absl::Seconds(1));
    return link.LostFor() > absl::ZeroDuration();
  }));
  const absl::Duration before = link.LostFor();
  clock_.Advance(kOneDay);
  EXPECT_EQ(link.LostFor(), before + kOneDay);
}

}  // namespace
}  // namespace paramo
