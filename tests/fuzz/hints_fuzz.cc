// A request to service Hints, with real shards. Oracles: it gets exactly one
// response, creates no row and keeps no memory.
#include "server/service/requests/hint_service.h"
#include "tests/fuzz/fuzz_input.h"
#include "tests/unit/server/service/served_shards.h"
#include "tests/unit/server/shard/instant_port.h"

namespace paramo {
namespace {

struct CountedCall final : SideCall {
  void Send(Bytes /*message*/, std::function<void(bool)> /*sent*/) override {
    ++responses;
  }
  void Finish(const absl::Status& status, Bytes last) override {
    PARAMO_CHECK(last != nullptr ? status.ok()
                                 : absl::IsInvalidArgument(status));
    ++responses;
  }
  void WhenOver(std::function<void()> /*over*/) override {}

  int responses = 0;
};

class HintedShards : ServedShards<InstantPort> {
 public:
  void Check(std::string request) {
    v1::TableSpec spec;
    spec.set_name("rows");
    spec.set_dim(2);
    spec.mutable_rule()->set_name("sgd");
    (*spec.mutable_rule()->mutable_params())["lr"] = 1;
    Serve(MakeView(1, spec));
    HintService hints(
        metrics_, {.view = [this] { return service_.view(); },
                   .shards = [this] { return std::vector{shards_[0].get()}; },
                   .requests = &held_});
    const auto call = std::make_shared<CountedCall>();
    hints.Service().methods[0].handler(call, std::move(request));
    PARAMO_CHECK(call->responses == 1);
    PARAMO_CHECK(shards_[0]->Report().rows == 0);
    PARAMO_CHECK(held_.held() == 0);
  }
};

}  // namespace
}  // namespace paramo

PARAMO_FUZZ_TARGET(hints, const uint8_t* data, size_t size) {
  paramo::SetLog(paramo::LogLevel::kError, "fuzz");
  paramo::HintedShards().Check({reinterpret_cast<const char*>(data), size});
  return 0;
}
