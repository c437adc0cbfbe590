// The input is what a client sends to a serving process after HTTP/2's preface.
// Time passes meanwhile, so deadlines expire and pings are early or not.
// Oracle: no denied call runs, no request exceeds the limit even if it was
// compressed, every call ends once, and all memory is returned.
#include <memory>
#include <string>
#include <utility>

#include "common/base/check.h"
#include "server/rpc/reflection.h"
#include "server/rpc/session.h"
#include "tests/fuzz/fuzz_target.h"

namespace paramo::rpc {
namespace {

constexpr size_t kFuzzRequestBytesMax = 200;

void Converse(const Session::Options& options, FakeClock& clock,
              absl::string_view input) {
  const auto mailbox = std::make_shared<Mailbox>();
  Session session(options, std::make_shared<Caller>(Caller{mailbox}),
                  [](absl::string_view path) {
                    return path == "/denied" ? absl::PermissionDeniedError("no")
                                             : absl::OkStatus();
                  });
  absl::Status status = session.Receive("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", {});
  const size_t step = 1 + input.size() % 251;
  for (size_t at = 0; at < input.size() && status.ok(); at += step) {
    if (at == 20 * step) session.AskToLeave();
    if (!session.Receive(input.substr(at, step), {}).ok()) break;
    clock.Advance(absl::Milliseconds(input.size() % 7 * 300));
    if (at / step % 3 == 0) session.ExpireCalls();
    if (at == 10 * step) session.Ping();
    if (at == 40 * step) session.RefuseNewCalls();
    Mailbox::Contents mail;
    mailbox->Take(mail);
    for (Reply& reply : mail.replies) session.Deliver(std::move(reply));
    std::string output;
    status = session.Produce(output, step);
  }
  mailbox->Close();
}

void FuzzSession(absl::string_view input) {
  int open = 0;
  Methods methods;
  methods["/denied"].handler = [](auto, auto) { PARAMO_CHECK(false); };
  methods["/reflect"].answer = [](const std::string& request) {
    return Reflect({"a.B"}, request);
  };
  methods["/hold"].handler = [&](const auto& call, const std::string&) {
    ++open;
    call->WhenOver([&] { --open; });
  };
  methods["/echo"].handler = [&](const auto& call, const std::string& request) {
    PARAMO_CHECK(request.size() <= kFuzzRequestBytesMax);
    open += 2;
    call->WhenOver([&] { --open; });
    const auto reply = std::make_shared<std::string>(request);
    call->Send(reply, [&open, call, reply](bool) {
      --open;
      call->Finish(absl::NotFoundError(*reply), reply);
    });
  };
  FakeClock clock;
  Budget budget(256);
  Counter dropped;
  Converse({methods, clock, budget, kFuzzRequestBytesMax, budget, dropped},
           clock, input);
  PARAMO_CHECK(open == 0 && budget.held() == 0);
}

}  // namespace
}  // namespace paramo::rpc

PARAMO_FUZZ_TARGET(rpc_session, const uint8_t* data, size_t size) {
  paramo::rpc::FuzzSession({reinterpret_cast<const char*>(data), size});
  return 0;
}
