from flask import Flask, request

import graft

from . import ledger
from .flows import order

web = Flask(__name__)


@web.put("/orders/<id>")
def place(id):
    ledger.hold(id, "request")
    graft.start(order, request.json, id=id)
    return ""


@web.put("/orders/<id>/confirmation")
def confirm(id):
    graft.get_run(id, order).signal("confirmed", id="confirmation")
    return ""
