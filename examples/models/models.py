# /// script
# dependencies = ["numpy", "scikit-learn"]
# ///

# scikit-learn has no annotations, and the types that pyright infers for it are wrong.
# pyright: reportArgumentType=false, reportReturnType=false
import logging

import numpy as np
from sklearn.datasets import load_digits
from sklearn.model_selection import cross_val_score, train_test_split
from sklearn.svm import SVC

from graft import flow, task

log = logging.getLogger(__name__)


@task(cache="7d")
def split(seed: int) -> tuple[np.ndarray, np.ndarray, np.ndarray, np.ndarray]:
    images, labels = load_digits(return_X_y=True)
    return tuple(train_test_split(images, labels, stratify=labels, random_state=seed))


@task(cache="7d")
def validate(gamma: float, images: np.ndarray, labels: np.ndarray) -> np.ndarray:
    scores = cross_val_score(SVC(gamma=gamma), images, labels, n_jobs=2)
    log.info("gamma=%g: accuracy %.3f", gamma, scores.mean())
    return scores


@task
def choose(gammas: list[float], scores: list[np.ndarray]) -> float:
    return gammas[np.mean(scores, axis=1).argmax()]


@task(cache="7d", pickle=True)
def train(gamma: float, images: np.ndarray, labels: np.ndarray) -> SVC:
    return SVC(gamma=gamma).fit(images, labels)


@task(pickle=True)
def evaluate(model: SVC, images: np.ndarray, labels: np.ndarray) -> float:
    return round(model.score(images, labels), 3)


@flow
def models(gammas: list[float] = [0.0001, 0.001, 0.01], seed: int = 0):  # noqa: B006
    """Select a digit classifier by cross-validation, and evaluate it on held-out images."""
    images, test_images, labels, test_labels = split(seed)
    scores = validate.map(gammas, images=images, labels=labels, max_parallel=2)
    gamma = choose(gammas, scores)
    model = train(gamma, images, labels)
    return {"gamma": gamma, "accuracy": evaluate(model, test_images, test_labels)}
