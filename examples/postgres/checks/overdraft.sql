insert into accounts values ('ada', 100), ('bob', 0);

do $$ begin
    call transfer('ada', 'bob', 101);
    raise 'an overdraft was accepted';
exception when check_violation then
    null;
end $$;
