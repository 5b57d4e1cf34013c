/* A Redis module that only registers the name given with -DNAME. The first member of the
   context is the function that looks up the rest of the module API. */
int RedisModule_OnLoad(void **context) {
	int (*lookup)(const char *, void *) = context[0];
	void (*set_name)(void *, const char *, int, int);

	if (lookup("RedisModule_SetModuleAttribs", &set_name) != 0)
		return 1;
	set_name(context, NAME, 1, 1);
	return 0;
}
