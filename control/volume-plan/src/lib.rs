//! The state machines of volume moves, standby copies and failover.
