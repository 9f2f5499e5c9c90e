# Replaces PostDock's images and build sections in a Compose file with pgha's images:
#   sed -i -E -f postdock.sed docker-compose.yml
/^ *build: *$/{
N
N
s,build:.*dockerfile: *Postgres-extended.*,image: pgha/postgres-extended,
s,build:.*dockerfile: *P(ostgres|gpool).*,image: pgha/postgres,
s,build:.*dockerfile: *Barman.*,image: pgha/barman,
}
s,postdock/postgres-extended[^ "']*,pgha/postgres-extended,
s,postdock/p(ostgres|gpool)[^ "']*,pgha/postgres,
s,postdock/barman[^ "']*,pgha/barman,
