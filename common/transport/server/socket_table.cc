#include "common/transport/server/socket_table.h"

#include <netinet/in.h>

#include <bit>
#include <cstdint>
#include <cstring>
#include <string>
#include <vector>

#include "absl/strings/match.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/strings/str_split.h"
#include "common/config/file.h"

namespace paramo {
namespace {

// The files print an address as 32-bit words in the host's byte order.
static_assert(std::endian::native == std::endian::little);
constexpr char kMappedV4Prefix[] = "0000000000000000FFFF0000";
constexpr char kListenState[] = "0A";

// About 1.5 million sockets.
constexpr size_t kSocketTableBytesMax = size_t{256} << 20;
// Linux can skip a line if other sockets close between two pages of the file.
constexpr int kSocketTableReadsMax = 3;

struct SocketTableLine {
  std::string local;
  std::string remote;
  bool listens = false;
  uid_t owner = 0;
};

// An IPv6 socket can connect to an IPv4 socket, so both get the form of IPv6.
std::string WidenEndpoint(absl::string_view endpoint) {
  return absl::StrCat(endpoint.find(':') == 8 ? kMappedV4Prefix : "", endpoint);
}

std::string FormatEndpoint(const sockaddr_storage& address) {
  if (address.ss_family == AF_INET) {
    sockaddr_in v4 = {};
    std::memcpy(&v4, &address, sizeof v4);
    return absl::StrFormat("%s%08X:%04X", kMappedV4Prefix, v4.sin_addr.s_addr,
                           ntohs(v4.sin_port));
  }
  sockaddr_in6 v6 = {};
  std::memcpy(&v6, &address, sizeof v6);
  const uint32_t* words = v6.sin6_addr.s6_addr32;
  return absl::StrFormat("%08X%08X%08X%08X:%04X", words[0], words[1], words[2],
                         words[3], ntohs(v6.sin6_port));
}

// The fields are: sl local remote state queues timer retransmits uid timeout
// inode. A closed socket has no inode, and appears as root's.
std::optional<SocketTableLine> ParseSocketLine(absl::string_view text) {
  const std::vector<absl::string_view> fields =
      absl::StrSplit(text, ' ', absl::SkipEmpty());
  uid_t owner = 0;
  uint64_t inode = 0;
  if (fields.size() < 10 || !absl::SimpleAtoi(fields[7], &owner) ||
      !absl::SimpleAtoi(fields[9], &inode) || inode == 0) {
    return std::nullopt;
  }
  return SocketTableLine{.local = WidenEndpoint(fields[1]),
                         .remote = WidenEndpoint(fields[2]),
                         .listens = fields[3] == kListenState,
                         .owner = owner};
}

// Whether `listener` is the wildcard address with the port of `endpoint`.
bool IsWildcardFor(absl::string_view listener, absl::string_view endpoint) {
  const absl::string_view port = endpoint.substr(endpoint.find(':'));
  return listener == absl::StrCat(std::string(32, '0'), port) ||
         (absl::StartsWith(endpoint, kMappedV4Prefix) &&
          listener == absl::StrCat(kMappedV4Prefix, "00000000", port));
}

}  // namespace

std::optional<uid_t> FindOwnerInTable(absl::string_view table,
                                      const sockaddr_storage& local,
                                      const sockaddr_storage& remote) {
  const bool wants_listener = remote.ss_family == AF_UNSPEC;
  const std::string own_end = FormatEndpoint(local);
  const std::string other_end = FormatEndpoint(remote);
  std::optional<uid_t> wildcard_owner;
  for (const absl::string_view text : absl::StrSplit(table, '\n')) {
    const std::optional<SocketTableLine> line = ParseSocketLine(text);
    if (!line.has_value() || line->listens != wants_listener) continue;
    if (line->local == own_end &&
        (wants_listener || line->remote == other_end)) {
      return line->owner;
    }
    if (wants_listener && !wildcard_owner.has_value() &&
        IsWildcardFor(line->local, own_end)) {
      wildcard_owner = line->owner;
    }
  }
  return wildcard_owner;
}

std::optional<uid_t> ReadOwnerFromProc(const sockaddr_storage& local,
                                       const sockaddr_storage& remote) {
  for (int reads = 0; reads < kSocketTableReadsMax; ++reads) {
    std::string table;
    for (const char* file : {"/proc/net/tcp", "/proc/net/tcp6"}) {
      table += ReadFileUpTo(file, kSocketTableBytesMax).value_or("");
    }
    if (const auto owner = FindOwnerInTable(table, local, remote)) return owner;
  }
  return std::nullopt;
}

}  // namespace paramo
