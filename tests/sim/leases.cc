#include "tests/sim/leases.h"

#include <set>

#include "tests/sim/world.h"

namespace paramo::sim {

void Leases::NotePush(Node client, const PushRequest& request) {
  if (request.seq <= 2 && !request.skip) {
    first_pushes_.push_back({client, request});
  }
}

void Leases::Step() {
  if (stopped_) return;
  Loop& loop = world_.loop();
  if (loop.Chance(0.05)) {
    ++world_.result().faults["client restarted"];
    world_.clients()[loop.Between(0, world_.clients().size() - 1)]->Restart();
  }
  if (loop.Chance(0.2)) Release();
  for (int i = 0; i < 3 && !first_pushes_.empty(); ++i) RepeatOldPush();
  loop.After(40 * kMilli, [this] { Step(); });
}

void Leases::Release() {
  Loop& loop = world_.loop();
  const SessionId up_to = world_.last_session();
  std::set<SessionId> except;
  for (const auto& client : world_.clients()) {
    if (loop.Chance(0.95)) except.insert(client->session());
  }
  if (loop.Chance(0.3)) except.insert(loop.Between(1, up_to));
  const EndedSessions ended = {up_to, {except.begin(), except.end()}};
  for (const auto& server : world_.servers()) {
    if (!server->alive()) continue;
    const auto release = [this, server = server.get(), ended] {
      for (ShardId shard = 0; shard < world_.shards(); ++shard) {
        if (HostedShard* host = server->shard(shard)) host->Release(ended);
      }
    };
    world_.network().Send(kCoordinator, server->node(),
                          server->Inside(release));
  }
}

void Leases::RepeatOldPush() {
  Loop& loop = world_.loop();
  const Sent sent = first_pushes_[loop.Between(0, first_pushes_.size() - 1)];
  world_.SendPush(sent.client, loop.Between(1, world_.servers().size()),
                  sent.request, [this](const PushReply& reply) {
                    if (reply.outcome != PushReply::Outcome::kExpired) return;
                    ++world_.result().progress["late pushes refused"];
                  });
}

}  // namespace paramo::sim
