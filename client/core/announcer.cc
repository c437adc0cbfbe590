#include "client/core/announcer.h"

#include <grpcpp/grpcpp.h>

#include <utility>

#include "common/base/limits.h"
#include "common/base/random.h"
#include "common/routing/routing.h"
#include "common/transport/client/client_loop.h"
#include "common/transport/grpc_time.h"
#include "common/wire/hint_limits.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/hints.grpc.pb.h"

namespace paramo::client {
namespace {

constexpr absl::Duration kAnnouncePause = absl::Seconds(1);
constexpr absl::Duration kAnnounceTimeout = absl::Seconds(5);
constexpr size_t kAnnounceCallsMax = 32;  // in progress, to one server

// Returns the parts of each shard.
std::vector<v1::AnnounceRequest> GroupByShard(
    const std::vector<const AnnouncedKeys*>& parts, uint32_t shard_count) {
  std::vector<v1::AnnounceRequest> shards(shard_count);
  for (const AnnouncedKeys* part : parts) {
    const TableId table = part->table.info().id;
    for (const Key key : part->keys) {
      const ShardId id = ShardOf(table, key, shard_count);
      v1::AnnounceRequest& shard = shards[id];
      if (shard.keys_size() == wire::kHintKeysMax) continue;
      if (shard.tables().empty() || *shard.tables().rbegin() != table) {
        shard.add_shards(id);
        shard.add_tables(table);
        shard.add_counts(0);
      }
      ++*shard.mutable_counts()->rbegin();
      shard.add_keys(key);
    }
  }
  return shards;
}

}  // namespace

struct Announcer::Rpc {
  Rpc(Announcer& announcer, std::string to)
      : live(announcer.loop_.live()),
        owner(announcer),
        address(std::move(to)) {}
  void OnDone(bool /*ok*/) { owner.Finish(*this); }

  const LiveCalls::Token live;  // first, so that it is destroyed last
  Announcer& owner;
  const std::string address;
  absl::flat_hash_set<TableId> tables;
  grpc::ClientContext context;
  std::unique_ptr<grpc::ClientAsyncResponseReader<v1::AnnounceReply>> reader;
  v1::AnnounceReply reply;
  grpc::Status status;
  Operation<Rpc> done{&Rpc::OnDone};
};

Announcer::Announcer(Control& control, View& view, ClientLoop& loop,
                     const Clock& clock)
    : control_(control),
      view_(view),
      loop_(loop),
      clock_(clock),
      sender_(MakeRandomId()) {}

Announcer::~Announcer() {
  const MutexLock lock(mu_);
  for (auto& [address, server] : servers_) {
    for (Rpc* call : server.calls) call->context.TryCancel();
    while (!server.calls.empty()) finished_.Wait(mu_);
  }
}

bool Announcer::Helps() {
  const MutexLock lock(mu_);
  return clock_.Now() < helps_until_;
}

void Announcer::Announce(std::span<const AnnouncedKeys> parts, uint32_t keep) {
  v1::AnnounceRequest header;
  header.set_sender(sender_);
  header.set_keep(keep);
  std::vector<const AnnouncedKeys*> useful;
  {
    const absl::Duration now = clock_.Now();
    const MutexLock lock(mu_);
    header.set_sequence(++sequence_);
    if (tables_.size() > kTablesMax) tables_.clear();  // some were dropped
    for (const AnnouncedKeys& part : parts) {
      const TableState& table = tables_[part.table.info().id];
      if (now < table.evicted_until || now >= table.skipped_until) {
        useful.push_back(&part);
      }
    }
  }
  if (useful.empty()) return;
  const auto receivers = ListReceivers();
  if (receivers.empty()) return;
  const std::vector<v1::AnnounceRequest> shards =
      GroupByShard(useful, view_.map()->shard_count());
  for (const auto& [address, ids] : receivers) {
    v1::AnnounceRequest request = header;
    for (const ShardId id : ids) {
      const v1::AnnounceRequest& shard = shards[id];
      if (request.keys_size() + shard.keys_size() > wire::kHintKeysMax ||
          request.tables_size() + shard.tables_size() > wire::kHintPartsMax) {
        Send(address, std::exchange(request, header));
      }
      request.MergeFrom(shard);
    }
    Send(address, request);
  }
}

std::map<std::string, std::vector<ShardId>> Announcer::ListReceivers() {
  std::map<std::string, std::vector<ShardId>> receivers;
  view_.ReadState([&](const v1::ClusterState& state) {
    absl::flat_hash_map<uint32_t, std::vector<ShardId>> held;
    for (const v1::Shard& shard : state.shards()) {
      for (const v1::Replica& replica : shard.in_sync()) {
        held[replica.server()].push_back(shard.id());
      }
    }
    for (const v1::Server& server : state.servers()) {
      if (auto node = held.extract(server.id())) {
        receivers[server.address()] = std::move(node.mapped());
      }
    }
  });
  const absl::Duration now = clock_.Now();
  const MutexLock lock(mu_);
  for (const auto& [address, server] : servers_) {
    if (now < server.skipped_until ||
        server.calls.size() >= kAnnounceCallsMax) {
      receivers.erase(address);
    }
  }
  return receivers;
}

void Announcer::Send(const std::string& address,
                     const v1::AnnounceRequest& request) {
  if (request.keys().empty()) return;
  const auto call = std::make_shared<Rpc>(*this, address);
  for (const TableId table : request.tables()) call->tables.insert(table);
  absl::Status last;
  {
    const MutexLock lock(mu_);
    ServerState& server = servers_[address];
    server.calls.insert(call.get());
    std::swap(last, server.last);
  }
  ControlChannel& channel = control_.ChannelTo(address);
  channel.Report(last).IgnoreError();  // may block, so not on the loop
  call->context.set_deadline(GrpcDeadline(kAnnounceTimeout));
  call->reader = v1::Hints::Stub(channel.Get())
                     .AsyncAnnounce(&call->context, request, loop_.queue());
  call->reader->Finish(&call->reply, &call->status, call->done.Start(call));
}

void Announcer::Finish(Rpc& call) {
  const absl::Duration now = clock_.Now();
  const MutexLock lock(mu_);
  ServerState& server = servers_[call.address];
  server.last = {static_cast<absl::StatusCode>(call.status.error_code()),
                 call.status.error_message()};
  if (call.status.ok()) {
    for (const TableId table : call.tables) {
      tables_[table].skipped_until = now + kAnnouncePause;
    }
    for (const TableId table : call.reply.evicted_tables()) {
      tables_[table].evicted_until = helps_until_ =
          now + absl::Seconds(wire::kHintSeconds);
    }
  } else {
    server.skipped_until = now + kAnnouncePause;
  }
  server.calls.erase(&call);
  finished_.NotifyAll();
}

}  // namespace paramo::client
