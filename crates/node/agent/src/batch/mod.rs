//! The agent's part of the batch product.
//!
//! | Module | Role |
//! |---|---|
//! | `launch` | Puts the runner in front of a container's command |
//! | `journal` | Reads the outcomes and output of items from the runner |
//! | `history` | Reports finished attempts to the Job history |
//! | `files` | Fetches uploads and stores collected files |
//! | `holds` | Keeps the items of a Job that is being stopped from starting |
//! | `charges` | Notes what the node stores for each team member |

pub(crate) mod charges;
pub(crate) mod files;
pub(crate) mod history;
pub(crate) mod holds;
pub(crate) mod journal;
pub(crate) mod launch;
