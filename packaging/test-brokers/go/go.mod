module ottla/ottlatest

go 1.21
