"""Leader Services, which send all new connections to one healthy pod of any workload, called the active pod."""
