insert into accounts values ('ada', 100), ('bob', 0);
call transfer('ada', 'bob', 30);

do $$ begin
    assert (select array_agg(cents order by name) from accounts) = '{70,30}', 'the balances are wrong';
end $$;
