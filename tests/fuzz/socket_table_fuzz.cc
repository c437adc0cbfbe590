// The input is /proc/net/tcp. Oracle: a socket that is found has its port in
// the input.
#include <netinet/in.h>
#include <sys/socket.h>

#include <cstring>

#include "absl/strings/match.h"
#include "common/base/check.h"
#include "common/transport/server/socket_table.h"
#include "tests/fuzz/fuzz_target.h"

PARAMO_FUZZ_TARGET(socket_table, const uint8_t* data, size_t size) {
  const absl::string_view table(reinterpret_cast<const char*>(data), size);
  sockaddr_in v4 = {};
  v4.sin_family = AF_INET;
  v4.sin_port = htons(0x1E14);
  v4.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  sockaddr_storage address = {};
  std::memcpy(&address, &v4, sizeof v4);
  for (const sockaddr_storage& remote : {address, sockaddr_storage{}}) {
    PARAMO_CHECK(!paramo::FindOwnerInTable(table, address, remote) ||
                 absl::StrContains(table, ":1E14"));
  }
  return 0;
}
