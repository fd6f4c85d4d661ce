module ottla/ottlatest

go 1.27.0
