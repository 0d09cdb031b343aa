//! The options of `skiff token`.

use clap::{Args, Subcommand};
use jiff::{SignedDuration, Span, SpanRelativeTo};

use super::FormatArgs;

#[derive(Args, Clone)]
#[command(args_conflicts_with_subcommands = true)]
pub struct TokenArgs {
    #[command(subcommand)]
    pub action: Option<TokenAction>,
    #[command(flatten)]
    pub kind: TokenKind,
}

#[derive(Args, Clone)]
pub struct TokenKind {
    /// For another server (`skiff server --join`), which receives the cluster's keys
    #[arg(long)]
    pub server: bool,
    /// Print the whole command to run on the new machine
    #[arg(long)]
    pub print_join_command: bool,
}

#[derive(Subcommand, Clone)]
pub enum TokenAction {
    /// Create a token that expires and can be revoked
    Create {
        #[command(flatten)]
        kind: TokenKind,
        /// Lifetime, such as 30m, 24h or 7d; 0: until it is revoked
        #[arg(long, default_value = "24h", value_name = "DURATION", value_parser = lifetime)]
        ttl: SignedDuration,
        /// A note for `skiff token list`
        #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
        description: String,
    },
    /// List the created tokens
    #[command(alias = "ls")]
    List(FormatArgs),
    /// Revoke a created token. Machines that have joined with it stay
    #[command(alias = "delete")]
    Revoke {
        /// Its ID in `skiff token list`, or the token itself
        token: String,
    },
}

fn lifetime(text: &str) -> Result<SignedDuration, String> {
    let span = if text == "0" {
        Ok(Span::new())
    } else {
        text.parse()
    };
    span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()))
        .ok()
        .filter(|duration| !duration.is_negative())
        .ok_or_else(|| "expected a duration such as 30m, 24h or 7d, or 0".to_owned())
}
