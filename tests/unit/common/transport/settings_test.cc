#include "common/transport/settings.h"

#include <grpc/event_engine/event_engine.h>
#include <gtest/gtest.h>

#include <memory>

// gRPC 1.51 exports this function, but no public header declares it.
namespace grpc_event_engine::experimental {
std::shared_ptr<EventEngine> GetDefaultEventEngine();
}  // namespace grpc_event_engine::experimental

namespace paramo {
namespace {

// A thread of the engine that ends while the process exits frees its OpenSSL
// state a second time.
TEST(GrpcSettingsTest, TheEventEngineOutlivesAllChannels) {
  KeepGrpcInitialised();
  const std::weak_ptr engine =
      grpc_event_engine::experimental::GetDefaultEventEngine();
  EXPECT_FALSE(engine.expired());
}

}  // namespace
}  // namespace paramo
