module tickets

go 1.22
