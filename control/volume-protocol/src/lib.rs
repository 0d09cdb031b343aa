//! The records by which the controller, agents and commands move and copy volumes.
