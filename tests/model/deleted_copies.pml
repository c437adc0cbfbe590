/* Rule 3.17: a follower deletes its copy and joins again within one term.
 * run.py visits every state. replication.pml covers changes of the primary, so
 * this model has one primary and one follower, and a log is only a length.
 *
 * The property: while the store lists the follower as in sync, the follower has
 * every committed record, and so could take over.
 *
 * Each replica adopts configurations late, and may skip any of them. One
 * acknowledgement at a time may be delayed, and may then arrive repeatedly.
 * Each switch removes a part of the rule, and run.py expects a counterexample:
 *
 *   NO_RULE_3_17_REPLACE  The first acknowledgement of a newer epoch replaces
 *                         the earlier acknowledgements.
 *   NO_RULE_3_17_LATE     An acknowledgement of an older epoch is ignored.
 *   NO_RULE_3_17_JOIN     A learner joins only after it has acknowledged in the
 *                         primary's epoch or a later epoch.
 */

#define RECORDS 2
#define EPOCHS 6 /* enough to delete the copy twice, and then to join */

/* The follower's role in a configuration. */
#define UNNAMED 0
#define LEARNER 1
#define IN_SYNC 2

/* The store. */
byte epoch = 1;
byte role[EPOCHS + 1]; /* by epoch */

/* The primary, and what the primary knows about the follower. */
byte primary_epoch = 1, last, committed;
byte peer_epoch, peer_has, join_at;
bool required;

/* The follower. */
byte follower_epoch = 1, copy;

/* Messages in flight. An epoch of 0 means that there is no message. */
byte delayed_epoch, delayed_position;
byte join_epoch;

inline configure(new_role) {
  epoch++; role[epoch] = new_role; join_epoch = 0
}

/* Replica::UpdatePeers. */
inline adopt(new_epoch) {
  primary_epoch = new_epoch; required = false; join_at = 0;
  if
  :: role[primary_epoch] == UNNAMED -> peer_epoch = 0; peer_has = 0
  :: else
  fi
}

#ifdef NO_RULE_3_17_LATE
#define ACCEPTS(ack_epoch) (role[primary_epoch] != UNNAMED)
#else
#define ACCEPTS(ack_epoch) \
  (role[primary_epoch] != UNNAMED && ack_epoch >= peer_epoch)
#endif

/* Replica::OnAck. */
inline receive(ack_epoch, position) {
#ifndef NO_RULE_3_17_REPLACE
  peer_has = (ack_epoch > peer_epoch -> position : peer_has);
#endif
  peer_has = (position > peer_has -> position : peer_has);
  peer_epoch = (ack_epoch > peer_epoch -> ack_epoch : peer_epoch)
}

/* Replica::TryJoin. */
#ifdef NO_RULE_3_17_JOIN
#define MAY_JOIN (role[primary_epoch] == LEARNER)
#else
#define MAY_JOIN (role[primary_epoch] == LEARNER && peer_epoch >= primary_epoch)
#endif

#define FOLLOWS (role[follower_epoch] != UNNAMED)
#define AWAITS_FOLLOWER \
  ((required || role[primary_epoch] == IN_SYNC) && peer_has <= committed)

init {
  byte next;
  if
  :: role[1] = LEARNER
  :: role[1] = IN_SYNC
  fi;
  do
  :: assert(role[epoch] != IN_SYNC || copy >= committed)

  /* The coordinator. A role stays the same when a third replica changes. */
  :: d_step { epoch < EPOCHS && role[epoch] != UNNAMED -> configure(UNNAMED) }
  :: d_step { epoch < EPOCHS && role[epoch] != IN_SYNC -> configure(LEARNER) }
  :: d_step { epoch < EPOCHS && (role[epoch] == IN_SYNC || join_epoch) ->
              configure(IN_SYNC) }

  /* The primary. The coordinator ignores a request of an older epoch. */
  :: atomic { primary_epoch < epoch ->
              select(next : (primary_epoch + 1) .. epoch); adopt(next); next = 0 }
  :: d_step { last < RECORDS -> last++ }
  :: d_step { committed < last && !AWAITS_FOLLOWER -> committed++ }
  :: d_step { MAY_JOIN && !required && peer_has >= committed ->
              required = true; join_at = last }
  :: d_step { MAY_JOIN && required && peer_has >= join_at &&
              primary_epoch == epoch -> join_epoch = epoch }
  :: d_step { FOLLOWS && ACCEPTS(follower_epoch) ->
              receive(follower_epoch, copy) }
  :: d_step { delayed_epoch && ACCEPTS(delayed_epoch) ->
              receive(delayed_epoch, delayed_position) }

  /* The follower. To skip a configuration, it takes no other step in between. */
  :: d_step { follower_epoch < epoch -> follower_epoch++ }
  :: d_step { FOLLOWS && copy < last -> copy++ }
  :: d_step { FOLLOWS -> delayed_epoch = follower_epoch; delayed_position = copy }
  :: d_step { !FOLLOWS -> copy = 0 }
  od
}
