"""The records that report which region losses a cluster would survive."""

from __future__ import annotations

from attrs import frozen


@frozen
class RegionLoss:
    """The effect of losing one region now, in addition to the members that are already down.

    Attributes:
        members: The members in the region.
        quorum: `survives` if the other voters would continue with every acknowledged write, `lost` if they are too few,
            or `unknown` if that depends on voters without a region.
        blobs: `survive` if every blob has a replica elsewhere, `at_risk` if some may not, `unknown` if that is not
            established, or `external` if they are in `storage.files`, whose location Graft does not know.
        notes: Explanations for the operator.
    """

    region: str
    members: tuple[str, ...]
    quorum: str
    blobs: str
    notes: tuple[str, ...] = ()


@frozen
class RegionReport:
    """The regions of a cluster. `leader_region` is the one that a majority of the voters prefer, or ""."""

    leader_region: str = ""
    losses: tuple[RegionLoss, ...] = ()
