from tests.support.postgresql import postgresql as postgresql
from tests.support.programs import server_programs as server_programs
