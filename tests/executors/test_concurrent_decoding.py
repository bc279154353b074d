"""Job records are decoded in threads. Before 0.23, msgspec crashed if two threads used a type for the first time."""

import subprocess
import sys

# The metaclass decodes in a second thread while the first is still inspecting the record's field types.
PROGRAM = """
import threading, msgspec

class Interrupting(type):
    def __getattr__(cls, name):
        if Record and threading.current_thread() is threading.main_thread():
            thread = threading.Thread(target=decode)
            thread.start()
            thread.join()
        raise AttributeError(name)

class Field(metaclass=Interrupting): pass

def decode():
    return msgspec.json.decode('{"field": 0, "number": 7}', type=Record, dec_hook=lambda *_: Field())

Record = None
Record = msgspec.defstruct("Record", [("field", Field), ("number", int)])
print(decode().number)
"""


def test_two_threads_can_decode_a_new_type():
    result = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=120, check=False)
    assert (result.returncode, result.stdout, result.stderr) == (0, "7\n", "")
