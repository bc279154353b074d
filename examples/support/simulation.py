"""The scripted model, for `graft sim --real`."""

import os

from model_server import completion_for


def set_up():
    os.environ.update(OPENAI_BASE_URL="http://model.test", OPENAI_API_KEY="unused")


class ScriptedModel:
    def handle(self, effect):
        return completion_for(effect.data)
