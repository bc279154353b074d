create table accounts (
    name text primary key,
    cents bigint not null check (cents >= 0)
);

create procedure transfer(payer text, payee text, amount bigint) language sql as $$
    update accounts set cents = cents - amount where name = payer;
    update accounts set cents = cents + amount where name = payee;
$$;
