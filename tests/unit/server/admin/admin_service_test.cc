#include "server/admin/admin_service.h"

#include <gtest/gtest.h>

#include <memory>
#include <vector>

#include "absl/synchronization/notification.h"
#include "common/base/limits.h"
#include "paramo/v1/admin.pb.h"
#include "tests/unit/common/transport/side_testing.h"

namespace paramo {
namespace {

std::shared_ptr<RecordedCall> Ask(const SideService& service,
                                  const std::string& method,
                                  const std::string& request) {
  auto call = std::make_shared<RecordedCall>();
  for (const SideMethod& one : service.methods)
    if (one.name == method) one.handler(call, request);
  return call;
}

TEST(AdminService, SaysWhatIsWrongWithARequest) {
  MetricsRegistry metrics;
  AdminService admin(metrics, [](auto, const auto&) {});
  const SideService service = admin.Service();
  EXPECT_EQ(Ask(service, "Stats", "\xff\xff")->WaitForEnd().code(),
            absl::StatusCode::kInvalidArgument);
  v1::ChecksumRequest nothing;
  nothing.set_table(7);
  EXPECT_EQ(Ask(service, "Checksum", nothing.SerializeAsString())
                ->WaitForEnd()
                .code(),
            absl::StatusCode::kNotFound);
}

TEST(AdminService, MakesAsManyAnswersAtOnceAsTheLimit) {
  MetricsRegistry metrics;
  absl::Notification shards_are_free;
  AdminService admin(metrics, [&](auto, const auto&) {
    shards_are_free.WaitForNotification();
  });
  const SideService service = admin.Service();
  std::vector<std::shared_ptr<RecordedCall>> waiting;
  for (int i = 0; i < kAdminCallsMax; ++i)
    waiting.push_back(Ask(service, "Stats", ""));
  EXPECT_EQ(Ask(service, "Stats", "")->WaitForEnd().code(),
            absl::StatusCode::kResourceExhausted);
  for (const auto& call : waiting) EXPECT_FALSE(call->status().has_value());
  shards_are_free.Notify();
  for (const auto& call : waiting) {
    EXPECT_TRUE(call->WaitForEnd().ok());
    v1::StatsReply reply;
    EXPECT_TRUE(reply.ParseFromString(call->messages().at(0)));
    EXPECT_GT(reply.pid(), 0);
  }
}

}  // namespace
}  // namespace paramo
