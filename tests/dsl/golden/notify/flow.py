from graft import expression, flow, notify, secret


@flow(on={"failure": {"notify": expression("secrets.ALERTS")}})
def report():
    notify("tell", secret("ALERTS"), title="Report", body="It is ready.", level="success")
