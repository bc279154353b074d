from graft import flow, shell


@flow
def order():
    pay = shell("pay", "./pay", effect="once", check={"run": "./was-paid"}, check_delay="2m")
    pay.undo({"run": "./refund", "effect": "once", "check": {"run": "./was-refunded"}})
