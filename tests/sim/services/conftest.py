from tests.support.postgresql import postgresql as postgresql
