//! The bugs that can be switched on. Each was reported publicly in a BFT implementation, most of them in one
//! of IBFT or QBFT.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A validator that has prepared a block rejects every other block at that height, even if a quorum has
    /// prepared it in a later round. Validators that are locked on different blocks stall permanently.
    ///
    /// The original IBFT did this: <https://github.com/Consensys-Incorporated/quorum/issues/305>, and
    /// <https://github.com/celo-org/celo-blockchain/pull/366>.
    LockNeverReleased,

    /// A validator stores only its chain. After a restart, it has forgotten its round, its votes and its
    /// prepared certificate.
    ///
    /// Found in Celo's IBFT: <https://github.com/celo-org/celo-blockchain/issues/396>.
    RoundStateNotStored,

    /// A validator sends its proposals and votes before their record is durable, so a power loss can make it
    /// contradict them.
    ///
    /// Found in Telcoin's DAG-based BFT protocol:
    /// <https://github.com/Telcoin-Association/telcoin-network/issues/934>.
    SendsBeforeSync,

    /// A prepare or commit counts toward a quorum even if its digest is not that of the accepted proposal.
    ///
    /// Found in Rustchain's PBFT: <https://github.com/Scottcjn/Rustchain/pull/2087>.
    DigestNotChecked,

    /// A prepare that arrives twice is stored and counted twice. The duplicate ends up in the prepared
    /// certificate, so the validator's round changes are rejected as invalid.
    ///
    /// Found in Besu's IBFT 2.0 and QBFT: <https://github.com/besu-eth/besu/pull/2449>.
    DuplicatePrepares,

    /// A validator rejects a commit certificate from a round that it has already left, so it never learns
    /// the decision.
    ///
    /// Found in Anchor's QBFT, on mainnet: <https://github.com/sigp/anchor/pull/981>.
    PastRoundDecisionRejected,

    /// After a round change, the proposer and the validators take the first prepared certificate in the
    /// justification, instead of the one from the highest round.
    ///
    /// Found in audits of Polygon's IBFT 2.0: <https://github.com/0xPolygon/go-ibft/pull/52>, and
    /// <https://github.com/0xPolygon/go-ibft/pull/63>.
    FirstCertificateWins,

    /// A late proposal with a valid quorum of round changes moves a validator back to a round that it has
    /// left, and clears the round changes that it has collected.
    ///
    /// Found in Raijin's PBFT: <https://github.com/johnhenry/raijin/issues/18>.
    RoundMovesBackwards,
}

impl Bug {
    /// Returns whether the bug stalls the validators. The others make them fork.
    pub fn stalls(self) -> bool {
        matches!(self, Self::LockNeverReleased | Self::DuplicatePrepares | Self::PastRoundDecisionRejected)
    }
}

pub const BUGS: &[Bug] = &[
    Bug::LockNeverReleased,
    Bug::RoundStateNotStored,
    Bug::SendsBeforeSync,
    Bug::DigestNotChecked,
    Bug::DuplicatePrepares,
    Bug::PastRoundDecisionRejected,
    Bug::FirstCertificateWins,
    Bug::RoundMovesBackwards,
];
