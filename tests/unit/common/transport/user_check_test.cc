#include "common/transport/server/user_check.h"

#include <gtest/gtest.h>
#include <poll.h>
#include <pwd.h>
#include <sys/fsuid.h>
#include <sys/socket.h>
#include <unistd.h>

#include <optional>
#include <string>
#include <utility>

#include "common/transport/server/listen.h"
#include "common/transport/server/socket_table.h"

namespace paramo {
namespace {

class UserCheckTest : public ::testing::Test {
 protected:
  using Verdict = UserCheck::Verdict;
  static constexpr uid_t kOtherUser = 65534;

  void SetUp() override {
    if (geteuid() != 0) GTEST_SKIP() << "only root can be two users";
    ASSERT_TRUE(listening_.ok()) << listening_.status();
  }

  int listener() const { return listening_->sockets.front().get(); }

  // Connects `client_` as `user`, and accepts the connection as `accepted_`.
  void ConnectAs(uid_t user) {
    sockaddr_storage storage = {};
    auto* address = reinterpret_cast<sockaddr*>(&storage);
    socklen_t bytes = sizeof storage;
    ASSERT_EQ(getsockname(listener(), address, &bytes), 0);
    setfsuid(user);
    client_ = Descriptor(socket(storage.ss_family, SOCK_STREAM, 0));
    setfsuid(0);
    ASSERT_EQ(connect(client_.get(), address, bytes), 0);
    pollfd ready = {listener(), POLLIN, 0};
    ASSERT_EQ(poll(&ready, 1, -1), 1);
    accepted_ = Descriptor(accept(listener(), nullptr, nullptr));
  }

  Verdict Judge(const AllowedUsers& users = {}) const {
    return UserCheck::Make(users, nullptr, listener())
        .value()
        .Judge(accepted_.get());
  }

  absl::StatusOr<Listening> listening_ = Listen({"127.0.0.1", 0}, {});
  Descriptor client_;
  Descriptor accepted_;
};

TEST_F(UserCheckTest, AllowsItsOwnUserAndRoot) {
  constexpr uid_t kOwnUser = 12345;
  ASSERT_EQ(seteuid(kOwnUser), 0);
  const auto check = UserCheck::Make({}, nullptr, listener());
  ASSERT_EQ(seteuid(0), 0);
  ASSERT_TRUE(check.ok()) << check.status();
  for (const auto& [user, verdict] :
       {std::pair{kOwnUser, Verdict::kAllowed},
        std::pair{uid_t{0}, Verdict::kAllowed},
        std::pair{kOtherUser, Verdict::kOtherUser}}) {
    ConnectAs(user);
    EXPECT_EQ(check->Judge(accepted_.get()), verdict) << user;
  }
}

TEST_F(UserCheckTest, AllowsAnotherUserOnlyIfTold) {
  const passwd* account = getpwuid(kOtherUser);
  ASSERT_NE(account, nullptr);
  const std::string group = std::to_string(account->pw_gid);
  ConnectAs(kOtherUser);
  EXPECT_EQ(Judge({.group = "root"}), Verdict::kOtherUser);
  EXPECT_EQ(Judge({.group = group}), Verdict::kAllowed);
  EXPECT_EQ(Judge({.everyone = true}), Verdict::kAllowed);
}

// The request is still readable, and the kernel may report root as the owner.
TEST_F(UserCheckTest, DoesNotTakeAClosedSocketForRoots) {
  ConnectAs(kOtherUser);
  ASSERT_EQ(write(client_.get(), "x", 1), 1);
  client_ = Descriptor();
  EXPECT_EQ(Judge(), Verdict::kUnknown);
}

TEST_F(UserCheckTest, ProcNamesTheOwnerOfAnOpenSocketOnly) {
  ConnectAs(kOtherUser);
  sockaddr_storage own = {};
  sockaddr_storage peer = {};
  socklen_t bytes = sizeof own;
  getsockname(accepted_.get(), reinterpret_cast<sockaddr*>(&own), &bytes);
  getpeername(accepted_.get(), reinterpret_cast<sockaddr*>(&peer), &bytes);
  EXPECT_EQ(ReadOwnerFromProc(peer, own), kOtherUser);
  EXPECT_EQ(ReadOwnerFromProc(own, {}), uid_t{0});
  EXPECT_EQ(ReadOwnerFromProc(peer, {}), std::nullopt);
  client_ = Descriptor();
  EXPECT_EQ(ReadOwnerFromProc(peer, own), std::nullopt);
}

// The kernel knows no owner of a socket that is not bound.
TEST_F(UserCheckTest, NeedsAFlagIfTheKernelNamesNoOwner) {
  const Descriptor unbound(socket(AF_INET, SOCK_STREAM, 0));
  const absl::Status status =
      UserCheck::Make({}, nullptr, unbound.get()).status();
  EXPECT_TRUE(absl::IsFailedPrecondition(status)) << status;
  EXPECT_TRUE(UserCheck::Make({.everyone = true}, nullptr, unbound.get()).ok());
}

}  // namespace
}  // namespace paramo
