// The input is what a client sends to a serving process after HTTP/2's preface.
// Oracle: no denied call runs, every call ends once, and all memory is
// returned.
#include <atomic>
#include <memory>
#include <string>
#include <utility>

#include "common/base/check.h"
#include "server/rpc/reflection.h"
#include "server/rpc/session.h"

namespace paramo::rpc {
namespace {

void Converse(const Session::Options& options, absl::string_view input) {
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
    if (!session.OpenBuffered(at / step % 3).ok()) break;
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
  methods["/echo"].admit = [](const Preview& call) {
    return call.request_bytes == 3 ? absl::AbortedError("") : absl::OkStatus();
  };
  methods["/echo"].count_refusals = [](size_t n) { PARAMO_CHECK(n > 0); };
  methods["/echo"].may_be_buffered = true;
  methods["/echo"].handler = [&](const auto& call, const std::string& request) {
    open += 2;
    call->WhenOver([&] { --open; });
    const auto reply = std::make_shared<std::string>(request);
    call->Send(reply, [&open, call, reply](bool) {
      --open;
      call->Finish(absl::NotFoundError(*reply), reply);
    });
  };
  const FakeClock clock;
  Budget budget(256);
  Counter dropped;
  std::atomic<size_t> buffered = 0;
  Converse({methods, clock, budget, 200, budget, dropped, buffered}, input);
  PARAMO_CHECK(open == 0 && budget.held() == 0 && buffered == 0);
}

}  // namespace
}  // namespace paramo::rpc

extern "C" int LLVMFuzzerTestOneInput(const uint8_t* data, size_t size) {
  paramo::rpc::FuzzSession({reinterpret_cast<const char*>(data), size});
  return 0;
}
